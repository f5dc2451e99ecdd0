// Each Go program consists of this file and one other, which defines createPool. The arguments are
// connection parameters. ../test_drivers.py describes the environment and the output.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

const statement = "INSERT INTO writes VALUES ($1)"

var direct = os.Getenv("PGPORT") != "6432"

var countAttempt = os.Getenv("COUNT_ATTEMPT")

// A pool writes a value with a single statement, or with a transaction.
type pool struct {
	insert, transact func(value string) error
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func getNumber(variable string) int {
	number, err := strconv.Atoi(os.Getenv(variable))
	must(err)
	return number
}

// queryContext returns a context that has a timeout, unless the program connects through PgBouncer.
func queryContext() (context.Context, context.CancelFunc) {
	if direct {
		return context.WithTimeout(context.Background(), 3*time.Second)
	}
	return context.WithCancel(context.Background())
}

// transactWithSQL runs a transaction through the package database/sql.
func transactWithSQL(ctx context.Context, db *sql.DB, value string) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var attempts int
	if err := tx.QueryRowContext(ctx, countAttempt, value).Scan(&attempts); err != nil {
		return err
	}
	for row := 0; row < 2 && attempts == 1; row++ {
		if _, err := tx.ExecContext(ctx, statement, value); err != nil {
			return err
		}
	}
	return tx.Commit()
}

// call makes one call, and returns whether it has succeeded.
func call(function func(value string) error, value string) bool {
	defer time.Sleep(time.Second)
	if err := function(value); err != nil {
		fmt.Println("failed", value, err)
		return false
	}
	fmt.Println("confirmed", value)
	return true
}

func write(target pool, writer int) {
	for number := 0; ; {
		value := fmt.Sprintf("%d-%d", writer, number)
		if writer < getNumber("STATEMENT_WRITERS") {
			call(target.insert, value)
			number++
		} else if call(target.transact, value) {
			number++
		}
	}
}

func main() {
	pools := make([]pool, getNumber("POOLS"))
	for i := range pools {
		pools[i] = createPool("sslmode=disable " + strings.Join(os.Args[1:], " "))
	}
	for writer := 0; writer < getNumber("WRITERS"); writer++ {
		go write(pools[writer%len(pools)], writer)
	}
	select {}
}
