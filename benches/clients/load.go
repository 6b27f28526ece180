// Load sends transfers, and prints their number.
//
//	load URL CLIENTS CALLERS SECONDS
package main

import (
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
	end := time.Now().Add(time.Duration(number(4)) * time.Second)
	var count atomic.Int64
	var callers sync.WaitGroup
	for caller := range number(3) {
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
	fmt.Println(count.Load())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
