//go:build ignore

// Writes through pgx 4 and database/sql. Debian provides that driver, so the constraint above keeps
// it out of go.mod.
package main

import (
	"database/sql"
	"time"

	_ "github.com/jackc/pgx/v4/stdlib"
)

func createPool(parameters string) pool {
	db, err := sql.Open("pgx", parameters)
	must(err)
	db.SetMaxOpenConns(getNumber("POOL_SIZE"))
	if direct {
		db.SetConnMaxLifetime(5 * time.Second)
	}
	insert := func(value string) error {
		ctx, cancel := queryContext()
		defer cancel()
		_, err := db.ExecContext(ctx, statement, value)
		return err
	}
	transact := func(value string) error {
		ctx, cancel := queryContext()
		defer cancel()
		return transactWithSQL(ctx, db, value)
	}
	return pool{insert, transact}
}
