package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/canonical/go-dqlite/client"
	"github.com/canonical/go-dqlite/driver"
)

// dqlite is a new cluster of three voters with default settings, which sync their logs.
//
// Debian's dqlite-demo hosts the nodes, but its HTTP API is not used: the native driver sends a prepared statement
// to the leader. dqlite has one write in flight and answers all others with SQLITE_BUSY, so its clients are
// fastest when they queue for one connection.
type dqlite struct {
	nodes
	pool      *sql.DB
	statement *sql.Stmt
}

func openDqlite(ctx context.Context, run int) (database, error) {
	d := &dqlite{}
	if err := d.start(ctx, filepath.Join(*folder, fmt.Sprintf("dqlite%d", run))); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// freeAddresses returns different addresses with ports that the system chooses.
func freeAddresses(count int) (addresses []string, err error) {
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

// startNode returns when the node has joined, which it shows by opening its HTTP port.
func (d *dqlite) startNode(ctx context.Context, api string, arguments ...string) error {
	node := exec.Command("dqlite-demo", append(arguments, "--api", api)...)
	node.Stderr = os.Stderr
	if err := node.Start(); err != nil {
		return err
	}
	d.nodes = append(d.nodes, node)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return waitFor(ctx, func(context.Context) error {
		connection, err := net.Dial("tcp", api)
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

func (d *dqlite) start(ctx context.Context, data string) error {
	addresses, err := freeAddresses(6)
	if err != nil {
		return err
	}
	var members []client.NodeInfo
	var join []string
	for at, address := range addresses[:3] {
		if err := d.startNode(ctx, addresses[3+at], append(join, "--dir", data, "--db", address)...); err != nil {
			return err
		}
		members, join = append(members, client.NodeInfo{Address: address}), []string{"--join", addresses[0]}
	}
	store := client.NewInmemNodeStore()
	if err := store.Set(ctx, members); err != nil {
		return err
	}
	if err := waitFor(ctx, func(ctx context.Context) error { return hasThreeVoters(ctx, store) }); err != nil {
		return err
	}
	native, err := driver.New(store)
	if err != nil {
		return err
	}
	connector, err := native.OpenConnector("bench")
	if err != nil {
		return err
	}
	d.pool = sql.OpenDB(connector)
	d.pool.SetMaxOpenConns(*connections)
	d.pool.SetMaxIdleConns(*connections)
	if _, err = d.pool.ExecContext(ctx, schema); err == nil {
		d.statement, err = d.pool.PrepareContext(ctx, insertRow)
	}
	return err
}

func hasThreeVoters(ctx context.Context, store client.NodeStore) error {
	leader, err := client.FindLeader(ctx, store)
	if err != nil {
		return err
	}
	defer leader.Close()
	members, err := leader.Cluster(ctx)
	voters := 0
	for _, member := range members {
		if member.Role == client.Voter {
			voters++
		}
	}
	if err == nil && voters != 3 {
		err = fmt.Errorf("the cluster has %d voters", voters)
	}
	return err
}

func (d *dqlite) insert(ctx context.Context, client int64) error {
	for {
		_, err := d.statement.ExecContext(ctx, client, body)
		var refused driver.Error
		if !errors.As(err, &refused) || refused.Code&0xff != driver.ErrBusy {
			return err
		}
		sleep(ctx, time.Millisecond)
	}
}

func (d *dqlite) count(ctx context.Context) (rows int64, err error) {
	err = d.pool.QueryRowContext(ctx, countRows).Scan(&rows)
	return rows, err
}

func (d *dqlite) close() {
	if d.pool != nil {
		_ = d.pool.Close()
	}
	d.kill()
}
