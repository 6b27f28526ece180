// Package machine sells numbered seats.
package machine

import (
	"strconv"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

type Booking struct {
	Seat     uint32
	Customer string
	Sold     bool
}

func (Booking) Doc() string { return "A seat that is held or sold." }

type Failure struct {
	wit.Failure
	UnknownSeat *uint32 `doc:"The hall has no seat with this number."`
	Taken       *string `doc:"This customer holds the seat or has bought it."`
}

type Event struct {
	wit.Variant
	Held, Sold *Booking
	Released   *uint32
}

var bookings = guest.NewTable[uint32, Booking]("bookings")
var counts = guest.NewTable[string, uint32]("counts")
var events = guest.NewEvents[Event]()

func init() {
	guest.Package("example:seats", "Sells numbered seats.")
	guest.Hook("init(seats)", create, "Seats are numbered from 1.")
	guest.Command("hold(seat, customer, seconds)", hold, "Holds a free seat for some seconds.")
	guest.Command("buy(seat, customer)", buy,
		"Sells a seat that is free or held by this customer. Returns the number of seats sold so far.")
	guest.Query("bookings(after, limit)", list, "Lists up to `limit` bookings after a seat, in order.")
	guest.OnLeaseEnd(release)
}

func create(ctx *guest.Context, seats uint32) { counts.Set(ctx, "seats", seats) }

func hold(ctx *guest.Context, seat uint32, customer string, seconds uint32) *Failure {
	if seats, _ := counts.Get(ctx, "seats"); seat < 1 || seat > seats {
		return &Failure{UnknownSeat: &seat}
	}
	if booking, ok := bookings.Get(ctx, seat); ok {
		return &Failure{Taken: &booking.Customer}
	}
	if _, err := ctx.Grant(time.Duration(seconds)*time.Second, key(seat)); err != nil {
		panic(err)
	}
	booking := Booking{seat, customer, false}
	bookings.Set(ctx, seat, booking)
	events.Emit(ctx, key(seat), Event{Held: &booking})
	return nil
}

func buy(ctx *guest.Context, seat uint32, customer string) (uint32, *Failure) {
	if seats, _ := counts.Get(ctx, "seats"); seat < 1 || seat > seats {
		return 0, &Failure{UnknownSeat: &seat}
	}
	if booking, ok := bookings.Get(ctx, seat); ok && (booking.Sold || booking.Customer != customer) {
		return 0, &Failure{Taken: &booking.Customer}
	}
	booking := Booking{seat, customer, true}
	bookings.Set(ctx, seat, booking)
	events.Emit(ctx, key(seat), Event{Sold: &booking})
	sold, _ := counts.Get(ctx, "sold")
	counts.Set(ctx, "sold", sold+1)
	return sold + 1, nil
}

func list(view *guest.View, after *uint32, limit uint32) (page []Booking) {
	for _, row := range bookings.Page(view, after, int(limit)) {
		page = append(page, row.Value)
	}
	return page
}

func release(ctx *guest.Context, _ guest.Lease, keys []string) {
	for _, key := range keys {
		seat, _ := strconv.ParseUint(key, 10, 32)
		if booking, ok := bookings.Get(ctx, uint32(seat)); ok && !booking.Sold {
			bookings.Delete(ctx, booking.Seat)
			events.Emit(ctx, key, Event{Released: &booking.Seat})
		}
	}
}

func key(seat uint32) string { return strconv.FormatUint(uint64(seat), 10) }
