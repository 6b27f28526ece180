// Command bench compares the inserts a second of guests/sqlite and dqlite, in alternating runs.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	schema    = "CREATE TABLE items(id INTEGER PRIMARY KEY, client INTEGER, body TEXT)"
	insertRow = "INSERT INTO items(client, body) VALUES (?, ?)"
	countRows = "SELECT count(*) FROM items"
	warmUp    = time.Second
	// waitTimeout limits each wait for a cluster. The longest one is for three nodes that compile SQLite.
	waitTimeout = 10 * time.Minute
)

var (
	program     = flag.String("program", "", "the program statehouse")
	component   = flag.String("component", "", "the component of guests/sqlite")
	folder      = flag.String("folder", "", "a folder for the nodes' data")
	pairs       = flag.Int("pairs", 5, "pairs of runs")
	seconds     = flag.Int("seconds", 5, "measured seconds of each run")
	clients     = flag.Int("clients", 100, "clients, each with one insert in flight")
	connections = flag.Int("dqlite-connections", 1, "connections that the clients of dqlite share")
	body        = strings.Repeat("x", 100)
)

// database is an empty table on three nodes.
type database interface {
	insert(ctx context.Context, client int64) error
	count(ctx context.Context) (int64, error)
	// nodeTime is the processor time that the three nodes have used.
	nodeTime() time.Duration
	close()
}

type result struct {
	perSecond float64
	// nodeMicros and clientMicros are the processor time for one insert.
	nodeMicros, clientMicros float64
}

// measure inserts rows, and checks that the table has exactly the acknowledged ones.
func measure(ctx context.Context, db database) (result, error) {
	var acknowledged atomic.Int64
	var stop atomic.Bool
	var group sync.WaitGroup
	failures := make([]error, *clients)
	for client := range *clients {
		group.Add(1)
		go func() {
			defer group.Done()
			for !stop.Load() {
				if failures[client] = db.insert(ctx, int64(client)); failures[client] != nil {
					return
				}
				acknowledged.Add(1)
			}
		}()
	}
	sleep(ctx, warmUp)
	begun, before, nodes, own := time.Now(), acknowledged.Load(), db.nodeTime(), processorTime(os.Getpid())
	sleep(ctx, time.Duration(*seconds)*time.Second)
	inserts := float64(acknowledged.Load() - before)
	measured := result{
		perSecond:    inserts / time.Since(begun).Seconds(),
		nodeMicros:   float64((db.nodeTime() - nodes).Microseconds()) / inserts,
		clientMicros: float64((processorTime(os.Getpid()) - own).Microseconds()) / inserts,
	}
	stop.Store(true)
	group.Wait()
	if at := slices.IndexFunc(failures, func(err error) bool { return err != nil }); at >= 0 {
		return result{}, failures[at]
	}
	rows, err := db.count(ctx)
	if err == nil && (rows != acknowledged.Load() || inserts == 0) {
		err = fmt.Errorf("%d rows after %d acknowledged inserts, %.0f of them measured", rows, acknowledged.Load(), inserts)
	}
	return measured, err
}

func summary(values []float64, format string) string {
	sorted := slices.Sorted(slices.Values(values))
	median := (sorted[len(sorted)/2] + sorted[(len(sorted)-1)/2]) / 2
	return fmt.Sprintf("median "+format+", range "+format+" to "+format, median, sorted[0], sorted[len(sorted)-1])
}

func compare(ctx context.Context) error {
	if min(*pairs, *seconds, *clients, *connections) < 1 {
		return errors.New("-pairs, -seconds, -clients and -dqlite-connections must be at least 1")
	}
	cluster := &statehouseCluster{}
	defer cluster.stop()
	if err := cluster.start(ctx); err != nil {
		return err
	}
	names := []string{"statehouse", "dqlite"}
	open := []func(context.Context, int) (database, error){cluster.open, openDqlite}
	var rates [2][]float64
	var ratios []float64
	for pair := range *pairs {
		for _, side := range []int{pair % 2, 1 - pair%2} {
			db, err := open[side](ctx, pair)
			if err != nil {
				return fmt.Errorf("%s: %w", names[side], err)
			}
			measured, err := measure(ctx, db)
			db.close()
			if err != nil {
				return fmt.Errorf("%s: %w", names[side], err)
			}
			fmt.Printf("%-10s %6.0f inserts/s; processor time of an insert: nodes %4.0f us, clients %3.0f us\n",
				names[side], measured.perSecond, measured.nodeMicros, measured.clientMicros)
			rates[side] = append(rates[side], measured.perSecond)
		}
		ratios = append(ratios, rates[0][pair]/rates[1][pair])
	}
	fmt.Println("\nEach table had exactly the acknowledged rows.")
	for side, name := range names {
		fmt.Printf("%-10s inserts/s: %s\n", name, summary(rates[side], "%.0f"))
	}
	fmt.Printf("ratio within a pair: %s\n", summary(ratios, "%.2f"))
	return nil
}

func main() {
	flag.Parse()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	if err := compare(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
