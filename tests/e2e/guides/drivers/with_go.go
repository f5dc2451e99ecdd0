// Writes through the driver that the first argument names: pgx or pq. The second argument has
// connection parameters. ../test_drivers.py describes the environment.
package main

import (
	"context"
	"database/sql"
	"log"
	"net"
	"os"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v4/stdlib"
	"github.com/lib/pq"
)

const TCP_USER_TIMEOUT = 18 // from <linux/tcp.h>

// userTimeoutDialer makes a connection fail if its data is not acknowledged within five seconds.
type userTimeoutDialer struct{}

func (dialer userTimeoutDialer) Dial(network, address string) (net.Conn, error) {
	return dialer.DialTimeout(network, address, 0)
}

func (userTimeoutDialer) DialTimeout(network, address string, timeout time.Duration) (net.Conn, error) {
	control := func(_, _ string, socket syscall.RawConn) error {
		return socket.Control(func(fd uintptr) {
			must(syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, TCP_USER_TIMEOUT, 5000))
		})
	}
	return (&net.Dialer{Timeout: timeout, Control: control}).Dial(network, address)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open(driver, parameters string) *sql.DB {
	if driver == "pgx" {
		db, err := sql.Open("pgx", parameters)
		must(err)
		return db
	}
	connector, err := pq.NewConnector(parameters)
	must(err)
	connector.Dialer(userTimeoutDialer{})
	return sql.OpenDB(connector)
}

func main() {
	db := open(os.Args[1], os.ExpandEnv("host=$PRIMARY user=postgres sslmode=disable ")+os.Args[2])
	db.SetConnMaxLifetime(5 * time.Second)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		if _, err := db.ExecContext(ctx, os.Getenv("STATEMENT")); err != nil {
			log.Print(err)
		}
		cancel()
		time.Sleep(200 * time.Millisecond)
	}
}
