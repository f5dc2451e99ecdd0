// Writes through pgx 5 and its own pool.
package main

import (
	"context"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"
)

func createPool(parameters string) insertFunc {
	parameters += " pool_max_conns=" + os.Getenv("POOL_SIZE")
	pool, err := pgxpool.New(context.Background(), parameters)
	must(err)
	return func(value string) error {
		ctx, cancel := queryContext()
		defer cancel()
		_, err := pool.Exec(ctx, statement, value)
		return err
	}
}
