package guest_test

// tests/typed/market_cases.py compares indexes with a model. These tests cover what is particular to Go.

import (
	"slices"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

type Member struct {
	Number int
	Tags   []string
}

func numberOf(m *Member) *int { return &m.Number }

// club is a machine whose command runs any function.
type club struct {
	*guesttest.Host
	members  guest.Table[uint8, Member]
	byNumber guest.By1[uint8, Member, int]
	body     func(*guest.Context)
}

func newClub(t *testing.T, size int) *club {
	guest.Reset()
	c := &club{members: guest.NewTable[uint8, Member]("members").Counted()}
	c.byNumber = guest.Index(c.members, numberOf).Unique()
	guest.Command("run()", func(ctx *guest.Context) { c.body(ctx) }, "")
	c.Host = guesttest.New(t)
	c.RunFormer(func(ctx *guest.Context) {
		for number := range size {
			c.members.Insert(ctx, Member{number + 1, []string{"new"}})
		}
	})
	c.Upgrade("").Want(nil)
	return c
}

func (c *club) run(body func(*guest.Context)) error {
	c.body = body
	return send(c.Host, guest.InputCommand, `{"run":{}}`)
}

func TestADuplicateRefusesTheInputUnlessItIsHandled(t *testing.T) {
	c := newClub(t, 2)
	write := func(ctx *guest.Context) *Failure {
		c.members.Insert(ctx, Member{Number: 9})
		c.members.Set(ctx, 2, Member{Number: 1})
		return nil
	}
	c.body = func(ctx *guest.Context) { guest.Atomic(ctx, func() *Failure { return write(ctx) }) }
	c.WantRefusal(guest.CodeDuplicate, "run")
	wantError(t, c.run(func(ctx *guest.Context) {
		failure := guest.Try(ctx, func() *Failure { return write(ctx) }, func(d *guest.Duplicate) *Failure {
			return &Failure{Closed: d.Key == uint8(1) && d.Table == "members" && d.Fields[0] == "number"}
		})
		if !failure.Closed || c.members.Count(ctx) != 2 || c.members.NextID(ctx) != 3 {
			t.Errorf("got %v, or a change was not undone", failure)
		}
		guest.Try(ctx, func() *Failure { panic("another reason") }, nil)
	}), "crashed: another reason")
	wantError(t, c.run(func(ctx *guest.Context) {
		guest.NewTable[uint8, Member]("members").Set(ctx, 2, Member{Number: 1})
	}), "code 3")
}

func TestBoundsOfAnIndex(t *testing.T) {
	c := newClub(t, 5)
	c.Run(func(ctx *guest.Context) {
		for want, rows := range map[string]guest.Selection[uint8, Member]{
			"23": c.byNumber.Start(2).End(4).Selection, "43": c.byNumber.After(2).Through(4).Reverse(),
			"3": c.byNumber.Start(3).Start(1).End(4).End(9).Selection, "": c.byNumber.After(4).End(2).Selection,
		} {
			var got []byte
			for id := range rows.All(ctx) {
				got = append(got, '0'+id)
			}
			if id, _, ok := rows.First(ctx); string(got) != want || ok != (want != "") || ok && '0'+id != want[0] {
				t.Errorf("got %s and first %d, want %s", got, id, want)
			}
		}
	})
}

func TestMistakesWithIndexesAndIdsCrashByName(t *testing.T) {
	c := newClub(t, 1)
	for part, body := range map[string]func(*guest.Context){
		"the row 1 was changed in place": func(ctx *guest.Context) {
			_, member, _ := c.byNumber.Get(ctx, 1)
			member.Tags[0] = "old"
		},
		"the id after 255 does not fit in uint8": func(ctx *guest.Context) {
			c.members.Set(ctx, 255, Member{})
			c.members.NextID(ctx)
		},
		"need an integer key":                func(ctx *guest.Context) { guest.NewTable[string, int]("late").NextID(ctx) },
		"add .Counted()":                     func(ctx *guest.Context) { guest.NewTable[string, int]("late").Count(ctx) },
		"cannot be declared during an input": func(*guest.Context) { guest.Index(c.members, numberOf) },
	} {
		wantError(t, c.run(body), "crashed", part)
	}
}

func TestMistakesInIndexesAndRenamesAreNamed(t *testing.T) {
	type members = guest.Table[int, Member]
	task := func(*guest.Context, int) {}
	for part, declare := range map[string]func(members){
		"by number is declared twice": func(m members) { guest.Index(m, numberOf) },
		"has no order":                func(m members) { guest.Index(m, func(m *Member) *[]string { return &m.Tags }) },
		"addresses of stored fields":  func(m members) { guest.Index(m, func(*Member) *int { return nil }) },
		"use the last version":        func(m members) { guest.WithVersion(m, 2, func(m Member) (Member, error) { return m, nil }) },
		`was called "members"`:        func(members) { guest.NewTable[int, int]("other").Formerly("members") },
		`unknown parameter "b"`:       func(members) { guest.Task("end(a)", task).Parameter("b", "default=1") },
		"former name end is used":     func(members) { guest.Task("end(a)", task).Formerly("end") },
	} {
		guest.Reset()
		table := guest.NewTable[int, Member]("members")
		guest.Index(table, numberOf)
		declare(table)
		_, err := guest.Describe()
		wantError(t, err, part)
	}
}

func TestTimersAndLeasesWaitForAnIndex(t *testing.T) {
	c := newClub(t, 101)
	var found, ended uint8
	c.body = func(ctx *guest.Context) { found, _, _ = c.byNumber.Get(ctx, 101) }
	c.WantRefusal(guest.CodeIndexNotReady, "run")
	c.DeliveryAttempts = 1
	c.Run(func(ctx *guest.Context) {
		ctx.After(0, guest.Call("run"))
		ctx.Grant(0, "key")
	})
	guest.OnLeaseEnd(func(ctx *guest.Context, _ guest.Lease, keys []string) { ended, _, _ = c.byNumber.Get(ctx, len(keys)) })
	if got := c.FinishIndexes()[0]; !got.Done || got.Visited != 101 || found != 0 {
		t.Fatalf("got %+v and the row %d", got, found)
	}
	if c.Advance(time.Minute); found != 101 || ended != 1 || c.Outbox() != nil {
		t.Errorf("got the rows %d and %d, and the outbox %+v", found, ended, c.Outbox())
	}
}

func TestARenamedTaskGetsTheTimersOfAFormerModule(t *testing.T) {
	guest.Reset()
	guest.Task("end(item)", func(*guest.Context, string) {})
	host := guesttest.New(t)
	host.Run(func(ctx *guest.Context) { ctx.After(time.Second, guest.Call("end", "vase")) })
	guest.Reset()
	var got []string
	guest.Task("close(lot, why)", func(_ *guest.Context, lot, why string) { got = []string{lot, why} }).
		Formerly("end").Parameter("lot", "formerly=item").Parameter("why", "default=late")
	wantError(t, send(host, guest.InputCommand, `{"end":{"item":"forged"}}`), "unknown command")
	if host.Advance(time.Second); !slices.Equal(got, []string{"vase", "late"}) {
		t.Errorf("got %q", got)
	}
}

func TestAModuleWithoutIndexesDeletesThoseOfTheFormerOne(t *testing.T) {
	c := newClub(t, 3)
	guest.Reset()
	c.Upgrade("").Want(nil)
	c.Run(func(ctx *guest.Context) {
		if rows := guest.HostOf(ctx).Scan([]byte{0}, []byte{1}, 0, false); len(rows) != 1 || !strings.HasPrefix(string(rows[0].Key), "\x00id") {
			t.Errorf("got %q, want only the last id", rows)
		}
	})
}
