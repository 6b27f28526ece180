// Package machine uses the types of popular packages, and parts of the runtime that must survive in saved memory.
package machine

import (
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/shopspring/decimal"

	"statehouse.invalid/sdk/guest"
)

type Offer struct {
	Price decimal.Decimal
	Made  time.Time
}

var (
	computed = strings.ToUpper("made by an initializer")
	word     = regexp.MustCompile(`^[a-z]{1,64}$`) // Its simplification recurses once for each repetition.
	offers   = guest.NewTable[uuid.UUID, Offer]("offers")
	byPrice  = guest.Index(offers, func(o *Offer) *decimal.Decimal { return &o.Price }).Unique()
	texts    = guest.NewTable[int, []string]("texts")
	drawn    = guest.NewTable[uuid.UUID, bool]("drawn").Counted()
)

func init() {
	guest.Command("offer(id, price)", func(ctx *guest.Context, id uuid.UUID, price decimal.Decimal) {
		offers.Set(ctx, id, Offer{price, time.Now()})
	}, "")
	guest.Query("cheapest()", func(view *guest.View) map[string]Offer {
		id, offer, _ := byPrice.First(view)
		return map[string]Offer{id.String(): offer}
	}, "")
	guest.Query("is-word(text)", func(_ *guest.View, text string) bool {
		return word.MatchString(text) && regexp.MustCompile(`^[a-z]{1,255}$`).MatchString(text)
	}, "")
	guest.Command("draw()", func(ctx *guest.Context) uint32 {
		drawn.Set(ctx, uuid.New(), true)
		return uint32(drawn.Count(ctx))
	}, "")
	guest.Command("churn(count)", churn, "")
}

// churn keeps rows of many sizes across collections and goroutines, and answers how many are intact.
func churn(ctx *guest.Context, count int) (intact uint32) {
	text := func(at int) string { return strings.Repeat(computed+strconv.Itoa(at), at%100) }
	var kept [][]string
	for at := range count {
		texts.Set(ctx, at, []string{text(at)})
		row, _ := texts.Get(ctx, at)
		kept = append(kept, row)
	}
	var collector sync.WaitGroup
	collector.Add(1)
	go func() {
		defer collector.Done()
		runtime.GC()
	}()
	collector.Wait()
	for at, row := range texts.All(ctx) {
		if row[0] == text(at) && kept[at][0] == row[0] {
			intact++
		}
	}
	return intact
}
