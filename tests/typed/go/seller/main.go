// Seller tries to buy every seat, and prints the sales that it watched.
//
//	seller ADDRESSES MACHINE CUSTOMER SEATS
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/machines/seats"
)

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: seller ADDRESSES MACHINE CUSTOMER SEATS")
	}
	ctx, customer := context.Background(), os.Args[3]
	count := must(strconv.Atoi(os.Args[4]))
	config := client.Config{Addresses: strings.Split(os.Args[1], ","), Machine: os.Args[2]}
	config.User, config.Password = os.Getenv("SELLER_USER"), os.Getenv("SELLER_PASSWORD")
	if authority := os.Getenv("SELLER_CA"); authority != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(authority)))
	}
	hall := must(seats.New(config))
	defer hall.Close()

	watcher := must(hall.Watch(ctx, client.WatchOptions{From: 1}))
	watched := make(chan [][]any)
	go func() {
		sales := [][]any{}
		for len(sales) < count {
			if sold := must(watcher.Next()).Value.Sold; sold != nil {
				sales = append(sales, []any{sold.Seat, sold.Customer})
			}
		}
		watched <- sales
	}()
	fmt.Println("ready")
	bufio.NewScanner(os.Stdin).Scan()

	var calls sync.WaitGroup
	inFlight := make(chan struct{}, 16)
	for _, seat := range rand.New(rand.NewChaCha8(sha256.Sum256([]byte(customer)))).Perm(count) {
		inFlight <- struct{}{}
		calls.Add(1)
		go func() {
			defer func() { <-inFlight; calls.Done() }()
			_, err := hall.Buy(ctx, uint32(seat+1), customer)
			var refusal *client.Refusal[seats.Failure]
			if err == nil {
				fmt.Println("won", seat+1)
			} else if !errors.As(err, &refusal) || refusal.Value.Taken == nil {
				log.Fatal(err)
			}
		}()
	}
	calls.Wait()
	fmt.Printf("events %s\n", must(json.Marshal(<-watched)))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
