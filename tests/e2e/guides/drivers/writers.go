// Each Go program consists of this file and one other, which defines createPool. The arguments are
// connection parameters. ../test_drivers.py describes the environment and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

const statement = "INSERT INTO writes VALUES ($1)"

var direct = os.Getenv("PGPORT") != "6432"

type insertFunc func(value string) error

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

func write(insert insertFunc, writer int) {
	for number := 0; ; number++ {
		value := fmt.Sprintf("%d-%d", writer, number)
		if err := insert(value); err != nil {
			fmt.Println("failed", value, err)
		} else {
			fmt.Println("confirmed", value)
		}
		time.Sleep(time.Second)
	}
}

func main() {
	pools := make([]insertFunc, getNumber("POOLS"))
	for i := range pools {
		pools[i] = createPool("sslmode=disable " + strings.Join(os.Args[1:], " "))
	}
	for writer := 0; writer < getNumber("WRITERS"); writer++ {
		go write(pools[writer%len(pools)], writer)
	}
	select {}
}
