// Package machine is the earlier machine of tests/typed/market.
package machine

import (
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

type Item struct {
	Seller string
	Code   *string
	Price  wit.Decimal
	Ends   time.Time
}

type BidKey struct {
	wit.Tuple
	Day wit.Date
	ID  wit.UUID
}

type Bid struct{ Euros int32 }

var (
	items = guest.NewTable[uint64, Item]("items")
	_     = guest.Index2(items, func(i *Item) (*string, *time.Time) { return &i.Seller, &i.Ends })
	_     = guest.Index(items, func(i *Item) **string { return &i.Code })
	_     = guest.Index(items, func(i *Item) *wit.Decimal { return &i.Price })
	bids  = guest.NewTable[BidKey, Bid]("bids").Counted()
	_     = guest.Index(bids, func(b *Bid) *int32 { return &b.Euros })
	_     = guest.NewTable[wit.Decimal, string]("notes").Counted()
)

func init() {
	guest.Package("tests:market", "")
	guest.Query("count-bids()", func(view *guest.View) uint64 { return bids.Count(view) }, "")
}
