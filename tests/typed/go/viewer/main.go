// Viewer is a viewer of ../../viewers.py.
package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/machines/bank"
)

func main() {
	ctx, account, tokens := context.Background(), os.Args[2], os.Args[3:]
	config := client.Config{Addresses: strings.Split(os.Args[1], ","), Timeout: 5 * time.Minute}
	if len(tokens) > 0 {
		config.TokenFunc = func(context.Context) (token string, _ error) {
			fmt.Println("token")
			token, tokens = tokens[0], tokens[1:]
			return token, nil
		}
	}
	c, err := bank.New(config)
	check(err)
	balance := c.Live().Balance(ctx, account)
	go func() {
		for each, err := range balance.All() {
			if !errors.Is(err, client.ErrClosed) {
				check(err)
				fmt.Println("balance", *cmp.Or(each, new(int64)))
			}
		}
	}()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		total, err := c.Deposit(ctx, account, 1)
		check(err)
		check(c.Live().CaughtUp(ctx))
		latest, err := balance.Latest()
		check(err)
		fmt.Println("own", total, *latest)
	}
	check(c.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
