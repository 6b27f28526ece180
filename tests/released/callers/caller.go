// `caller HTTP_URL MACHINE` moves money, and prints both balances and the amount in a refusal.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/machines/tally"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	bank := must(tally.New(client.Config{Addresses: os.Args[1:2], Machine: os.Args[2]}))
	defer bank.Close()
	left := must(bank.Transfer(ctx, "A", "B", 30))
	var refusal *client.Refusal[tally.Failure]
	if _, err := bank.Deposit(ctx, "A", -1); !errors.As(err, &refusal) {
		log.Fatalf("expected a refusal: %v", err)
	}
	fmt.Println(left, *must(bank.Balance(ctx, "B")), *refusal.Value.BadAmount)
}
