// Package machine has commands that touch many rows, whose fuel tests/typed/fuel.py measures.
package machine

import (
	"strconv"

	"statehouse.invalid/sdk/guest"
)

type Item struct {
	Name, Maker string
	Cents       int64
	Stock, Sold uint32
}

type Shelf struct {
	Name   string
	Labels []string
	Items  []Item
	Visits uint32
}

var (
	items   = guest.NewTable[uint32, Item]("items")
	shelves = guest.NewTable[uint32, Shelf]("shelves")
)

func init() {
	guest.Command("fill(count)", fill, "")
	guest.Command("sell(count)", sell, "")
	guest.Command("visit(count)", visit, "")
	guest.Command("count-visits(count)", countVisits, "")
}

func fill(ctx *guest.Context, count uint32) {
	for key := range count {
		number := strconv.Itoa(int(key))
		item := Item{Name: "Item number " + number, Maker: "Miller and Sons", Cents: 1250, Stock: 900}
		items.Set(ctx, key, item)
		labels := []string{"kitchen", "on sale", "fragile"}
		shelves.Set(ctx, key, Shelf{Name: "Shelf number " + number, Labels: labels, Items: []Item{item, item}})
	}
}

func sell(ctx *guest.Context, count uint32) {
	for key := range count {
		item, _ := items.Get(ctx, key)
		item.Stock--
		item.Sold++
		items.Set(ctx, key, item)
	}
}

func visit(ctx *guest.Context, count uint32) {
	for key := range count {
		shelf, _ := shelves.Get(ctx, key)
		shelf.Visits++
		shelves.Set(ctx, key, shelf)
	}
}

func countVisits(ctx *guest.Context, count uint32) (sum uint32) {
	for key := range count {
		shelf, _ := shelves.Get(ctx, key)
		sum += shelf.Visits
	}
	return sum
}
