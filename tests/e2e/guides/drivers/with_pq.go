// Writes through lib/pq. If $UNSAFE_CALLS is set, it makes the calls that the guide warns of.
package main

import (
	"context"
	"database/sql"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/lib/pq"
)

const TCP_USER_TIMEOUT = 18 // from <linux/tcp.h>

// userTimeoutDialer makes a connection fail if its data is not acknowledged within five seconds.
// The keepalive probes provide such data while the connection waits for a response.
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
	return (&net.Dialer{Timeout: timeout, KeepAlive: time.Second, Control: control}).Dial(network, address)
}

func insertSafely(db *sql.DB, value string) error {
	connection, err := db.Conn(context.Background())
	if err != nil {
		return err
	}
	defer connection.Close()
	_, err = connection.ExecContext(context.Background(), statement, value)
	return err
}

func insertUnsafely(db *sql.DB, value string) error {
	ctx, cancel := queryContext()
	defer cancel()
	_, err := db.ExecContext(ctx, statement, value)
	return err
}

func createPool(parameters string) pool {
	connector, err := pq.NewConnector(parameters)
	must(err)
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(getNumber("POOL_SIZE"))
	if direct {
		connector.Dialer(userTimeoutDialer{})
		db.SetConnMaxLifetime(5 * time.Second)
	}
	insert := insertSafely
	if os.Getenv("UNSAFE_CALLS") != "" {
		insert = insertUnsafely
	}
	return pool{
		insert:   func(value string) error { return insert(db, value) },
		transact: func(value string) error { return transactWithSQL(context.Background(), db, value) },
	}
}
