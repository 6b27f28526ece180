package guest_test

import (
	"math"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

func greet(_ *guest.SharedView, role, room string) (string, *Failure) {
	return role + " in " + room, nil
}

func always(*guest.View) bool { return true }

func wantQueryError(t *testing.T, host *guesttest.Host, query, part string) {
	t.Helper()
	if err := send(host, guest.InputQuery, query); err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("%s: got %v, want an error with %q", query, err, part)
	}
}

func TestOnlyAVerdictOpensASharedQuery(t *testing.T) {
	guest.Reset()
	roles := guest.NewTable[string, string]("roles")
	roleOf := func(view *guest.View, room string) (string, bool) {
		user, _ := view.User()
		return roles.Get(view, room+"/"+user)
	}
	guest.SharedQuery("pair(room)", roleOf, greet, "")
	guest.SharedQuery("pointer(room)", func(view *guest.View, room string) *string {
		if role, ok := roleOf(view, room); ok {
			return &role
		}
		return nil
	}, greet, "")
	guest.SharedQuery("failure(room)", func(view *guest.View, room string) (string, *Failure) {
		if role, ok := roleOf(view, room); ok {
			return role, nil
		}
		return "", &Failure{Closed: true}
	}, greet, "")
	guest.SharedQuery("plain(open)", func(_ *guest.View, open bool) bool { return open },
		func(_ *guest.SharedView, verdict, _ bool) bool { return verdict }, "")
	guest.SharedQuery("false-verdict()", func(*guest.View) (bool, bool) { return false, true },
		func(*guest.SharedView, bool) {}, "")
	guest.Command("direct()", func(ctx *guest.Context) (string, *Failure) { return greet(ctx.Shared(), "guest", "hall") }, "")
	host := guesttest.New(t)
	host.Run(func(ctx *guest.Context) { roles.Set(ctx, "hall/ann", "staff") })

	host.User = "ann"
	for _, name := range []string{"pair", "pointer", "failure"} {
		host.Query(name, "hall").Want("staff in hall")
	}
	host.Query("plain", true).Want(true)
	host.User = "bob"
	host.WantDenied("pair", "hall")
	host.WantDenied("pointer", "hall")
	host.WantDenied("plain", false)
	host.WantDenied("false-verdict")
	host.Query("failure", "hall").WantFailure(Failure{Closed: true})
	wantQueryError(t, host, `{"pair":{"room":"hall"}}`, `code 6: access denied to the query "pair"`)
	wantQueryError(t, host, `{"pair":{"role":"staff","room":"hall"}}`, "code 2")
	host.Command("direct").Want("guest in hall")
}

func TestTheSecondPartHasNoCaller(t *testing.T) {
	guest.Reset()
	asks := map[string]func(*guest.SharedView){
		"user":   func(view *guest.SharedView) { (*guest.View)(view).User() },
		"roles":  func(view *guest.SharedView) { (*guest.View)(view).Roles() },
		"claims": func(view *guest.SharedView) { guest.Claim[string](view, "email") },
	}
	for part, ask := range asks {
		guest.SharedQuery("nosy-"+part+"()", always, func(view *guest.SharedView, _ bool) { ask(view) }, "")
	}
	host := guesttest.New(t)
	for part := range asks {
		wantQueryError(t, host, `{"nosy-`+part+`":{}}`, "the query nosy-"+part+" asks for the caller's "+part)
	}
}

// passes returns the error of a query with this verdict.
func passes[V any](t *testing.T, verdict V) error {
	guest.Reset()
	guest.SharedQuery("q()", func(*guest.View) *V { return &verdict }, func(*guest.SharedView, V) {}, "")
	return send(guesttest.New(t), guest.InputQuery, `{"q":{}}`)
}

func TestAVerdictMustSurviveItsJSON(t *testing.T) {
	type Rights struct {
		Rooms  []string
		Limits map[string]wit.Decimal
		Since  *time.Time
		Cached string `wit:"-"`
	}
	const changed = "the verdict of the query q does not come back equal"
	local := guesttest.Start.In(time.FixedZone("", 3600))
	for at, each := range []struct {
		err  error
		want string
	}{
		{passes(t, Rights{}), ""},
		{passes(t, Rights{Rooms: []string{"a"}, Limits: map[string]wit.Decimal{"a": {}}, Since: &local}), ""},
		{passes(t, strings.Repeat("x", 1022)), ""},
		{passes(t, strings.Repeat("x", 1023)), "the query q has 1025 bytes of JSON, and the limit is 1024"},
		{passes(t, Rights{Cached: "staff"}), changed},
		{passes(t, local.Add(time.Nanosecond)), changed},
		{passes(t, math.NaN()), changed},
		{passes(t, "\xff"), "the verdict of the query q"},
	} {
		if (each.err == nil) != (each.want == "") || each.err != nil && !strings.Contains(each.err.Error(), each.want) {
			t.Errorf("case %d: got %v, want %q", at, each.err, each.want)
		}
	}
}

func TestAnAccessFunctionMustFitItsQuery(t *testing.T) {
	open := func(*guest.SharedView, bool) {}
	for want, declare := range map[string]func(){
		"query q: declare it with an access function": func() { guest.SharedQuery("q()", nil, open, "") },
		"query q: the function's first parameter must be a *guest.SharedView": func() {
			guest.SharedQuery("q()", always, func(*guest.View, bool) {}, "")
		},
		"query q: the function's second parameter": func() { guest.SharedQuery("q()", always, func(*guest.SharedView) {}, "") },
		"must take a *guest.View and the query's":  func() { guest.SharedQuery("q(room)", always, greet, "") },
		"return a pointer to the verdict": func() {
			guest.SharedQuery("q(room)", func(*guest.View, string) string { return "" }, greet, "")
		},
		"the verdict cannot be a guest_test.Failure": func() {
			guest.SharedQuery("q()", func(*guest.View) *Failure { return nil }, func(*guest.SharedView, Failure) {}, "")
		},
		"query q: only a query that guest.SharedQuery declares":   func() { guest.Query("q(verdict)", open, "") },
		"command c: only a query that guest.SharedQuery declares": func() { guest.Command("c()", open, "") },
		"task c: only a query that guest.SharedQuery declares":    func() { guest.Task("c()", open) },
	} {
		guest.Reset()
		declare()
		if _, err := guest.Describe(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// keysHost has only Get, like a node that observes a query.
type keysHost struct {
	guest.Host
	values map[string]string
}

func (h keysHost) Get(key []byte) ([]byte, bool) {
	value, ok := h.values[string(key)]
	return []byte(value), ok
}

func TestASharedQueryFailsWithoutTheImport(t *testing.T) {
	guest.Reset()
	guest.SharedQuery("q()", always, func(*guest.SharedView, bool) { t.Error("the query ran") }, "")
	defer func() {
		if reason, _ := recover().(string); !strings.Contains(reason, "the query q has an access function") {
			t.Errorf("got %q", reason)
		}
	}()
	guest.Handle(keysHost{}, guest.Input{Kind: guest.InputQuery, Bytes: []byte(`{"q":{}}`)})
}

func TestIsBeforeAsksAnObservingNodeAndOtherwiseComparesTheTime(t *testing.T) {
	host := keysHost{values: map[string]string{"\x00?before:7": "true", "\x00?before:99": "false", "\x00?time": "50"}}
	observed := guest.NewContext(host, guest.Input{Kind: guest.InputQuery})
	command := guest.NewContext(host, guest.Input{Revision: 2, TimeMs: 50})
	for end, want := range map[time.Time][2]bool{
		time.UnixMilli(7):         {true, false},
		time.UnixMilli(99):        {false, true},
		time.UnixMilli(50):        {false, false},
		time.UnixMicro(50_001):    {true, true},
		{}:                        {false, false},
		time.Unix(1<<60, 999_999): {true, true},
	} {
		if got := [2]bool{observed.IsBefore(end), command.IsBefore(end)}; got != want {
			t.Errorf("%v: got %v, want %v", end, got, want)
		}
	}
}
