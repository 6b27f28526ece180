// Load sends transfers for the seconds on each line of its input, and prints their number.
//
//	load URL CLIENTS CALLERS
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"statehouse.invalid/sdk/client"
)

func main() {
	number := func(at int) int { return must(strconv.Atoi(os.Args[at])) }
	clients := make([]*client.Client, number(2))
	for at := range clients {
		clients[at] = must(client.New(client.Config{Addresses: os.Args[1:2], Machine: "bank"}))
		defer clients[at].Close()
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(round(clients, number(3), must(time.ParseDuration(lines.Text()+"s"))))
	}
}

func round(clients []*client.Client, callerCount int, duration time.Duration) int64 {
	end := time.Now().Add(duration)
	var count atomic.Int64
	var callers sync.WaitGroup
	for caller := range callerCount {
		callers.Add(1)
		go func() {
			defer callers.Done()
			transfer := fmt.Appendf(nil, `{"transfer":{"source":"A","target":"%d","amount":"1"}}`, caller)
			for ; time.Now().Before(end); count.Add(1) {
				must(clients[caller%len(clients)].ApplyBytes(context.Background(), transfer))
			}
		}()
	}
	callers.Wait()
	return count.Load()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
