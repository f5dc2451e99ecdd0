// Writes through pgx 5 and its own pool.
package main

import (
	"context"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func work(ctx context.Context, tx pgx.Tx, value string) error {
	var attempts int
	if err := tx.QueryRow(ctx, countAttempt, value).Scan(&attempts); err != nil {
		return err
	}
	for row := 0; row < 2 && attempts == 1; row++ {
		if _, err := tx.Exec(ctx, statement, value); err != nil {
			return err
		}
	}
	return nil
}

func createPool(parameters string) pool {
	parameters += " pool_max_conns=" + os.Getenv("POOL_SIZE")
	db, err := pgxpool.New(context.Background(), parameters)
	must(err)
	insert := func(value string) error {
		ctx, cancel := queryContext()
		defer cancel()
		_, err := db.Exec(ctx, statement, value)
		return err
	}
	transact := func(value string) error {
		ctx, cancel := queryContext()
		defer cancel()
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return work(ctx, tx, value) })
	}
	return pool{insert, transact}
}
