package lint_test

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"statehouse.invalid/sdk/lint"
)

const imports = `package machine

import ("math/rand/v2"; "regexp"; "statehouse.invalid/sdk/guest"; "statehouse.invalid/sdk/wit")
`

const common = `
type Failure struct{ wit.Failure }

var rows = guest.NewTable[int, Row]("rows").Formerly("lines").Counted()
var byN = guest.Index(rows, func(r *Row) *int { return &r.N }).Unique()
var cache, last = map[int]int{}, 0

type Alias = guest.Context
type Pointer = *Alias
type Refusal = *Failure
type unit struct{ ctx Pointer }
type reader struct{ ctx *guest.View }
type wrapper struct{ *guest.Context }

var once sync.Once

func (u unit) store(n int) { rows.Set(u.ctx, 1, Row{N: n}) }
func aliased(ctx *Alias) Refusal { unit{ctx}.store(1); return &Failure{} }
func init() { guest.Command("aliased()", aliased, "") }
func (r *Row) add() { r.N++ }
func save(ctx *guest.Context, r Row) { rows.Set(ctx, 1, r) }
func late(ctx *guest.Context) (int, *Failure) { save(ctx, Row{}); return 0, &Failure{} }
func helper(ctx *guest.Context) *Failure { _, f := late(ctx); return f }
func early(ctx *guest.Context) *Failure {
	byN.Start(1).First(ctx)
	if rows.Contains(ctx, 1) || rows.Count(ctx) > 9 { return &Failure{} }
	save(ctx, Row{})
	return nil
}
func init() { guest.Command("late()", late, ""); guest.Command("early()", early, "") }
`

const get = "r, _ := rows.Get(ctx, 1); "

// check checks a package whose command f has this signature and body.
func check(t *testing.T, signature, body string) lint.Report {
	t.Helper()
	folder := t.TempDir()
	own := `func init() { guest.Command("` + signature + `", f, "") }
		func f(ctx *guest.Context, sourceID, target int) (_ Row, named *Failure) {` + body + "}"
	for name, text := range map[string]string{"common.go": common, "own.go": own} {
		text = "\uFEFF" + strings.ReplaceAll(imports+text, "\n", "\r\n")
		if err := os.WriteFile(filepath.Join(folder, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	report, err := lint.Check(folder)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func wantMistakes(t *testing.T, part string, isWrong map[string]bool) {
	t.Helper()
	for body, isWrong := range isWrong {
		got := strings.Join(check(t, "f(a, b)", body).Mistakes, "\n")
		if isWrong && !strings.Contains(got, part) || !isWrong && got != "" {
			t.Errorf("%s: got %q", body, got)
		}
	}
}

func TestSwappedParametersAreRefused(t *testing.T) {
	for signature, want := range map[string]int{"f(target, source-id)": 1, "f(a, source-id)": 1, "f(source-id, to)": 0} {
		if got := check(t, signature, "").Mistakes; len(got) != want {
			t.Errorf("%s: got %q", signature, got)
		}
	}
}

func TestAChangedFieldMustBeStored(t *testing.T) {
	wantMistakes(t, "a row of rows, which is never stored", map[string]bool{
		get + "r.N -= 30; return r, nil":                                   true,
		get + "r.Tags = append(r.Tags, 1)":                                 true,
		get + "rows.Set(ctx, 1, r); r.N++":                                 true,
		get + "r.add()":                                                    true,
		"for _, r := range rows.All(ctx) { r.N = 0 }":                      true,
		"for k, r := range rows.All(ctx) { r.N = 0; rows.Set(ctx, k, r) }": false,
		get + "r.add(); save(ctx, r)":                                      false,
		get + "r.N++; rows.Set(ctx, 1, Row{N: r.N})":                       false,
		get + "r.N++; later = append(later, r)":                            false,
		get + "rows.Delete(ctx, 1); r.N++":                                 false,
		get + "r = guest.Copy(r); r.N++":                                   false,
		get + "defer func() { save(ctx, r) }(); r.N++":                     false,
		get + "{ r := Row{}; r.N++ }":                                      false,
	})
}

func TestAnErrorAfterAChangeMustBePassedOnOrUndone(t *testing.T) {
	wantMistakes(t, "late can fail after it has changed the machine", map[string]bool{
		"late(ctx)":                              true,
		"helper(ctx)":                            true,
		"if _, f := late(ctx); f == nil { n++ }": true,
		"if _, f := late(ctx); f != nil { return r, nil }":             true,
		"for { if _, f := late(ctx); f != nil { continue } }":          true,
		"for range 2 { _, named = late(ctx) }; return":                 true,
		"try := func() *Failure { return helper(ctx) }; try()":         true,
		"guest.Atomic(ctx, func() *Failure { late(ctx); return nil })": true,
		"guest.Atomic(ctx, func() *Failure { return helper(ctx) })":    false,
		"guest.Try(ctx, func() *Failure { return helper(ctx) }, nil)":  false,
		"early(ctx)":                   false,
		"return late(ctx)":             false,
		"_, named = late(ctx); return": false,
		"for { _, f := late(ctx); if f != nil { return r, f } }": false,
		"if helper(ctx) != nil { panic(1) }":                     false,
	})
}

func TestFunctionsThatMayChangeAGlobalAreListed(t *testing.T) {
	for body, want := range map[string]map[string]lint.Global{
		"cache[target] = 1":                                   {"f": {Name: "cache"}},
		get + "once.Do(func() { last = r.N })":                {"f": {Name: "last", HoldsState: true}},
		get + "n := r.N; if last == 0 { last = n }":           {"f": {Name: "last", HoldsState: true}},
		get + "if _, ok := cache[1]; !ok { cache[1] = r.N }":  {"f": {Name: "cache", HoldsState: true}},
		get + "once.Do(func() { last = 7 })":                  {"f": {Name: "last"}},
		get + "last = 0; if last == 0 { last = r.N }":         {"f": {Name: "last"}},
		get + "if cache[r.N] == 0 { cache[r.N] = r.N * r.N }": {"f": {Name: "cache"}},
		"last = target":                          {"f": {Name: "last", HoldsState: true}},
		"last++; rand.Int()":                     {"f": {Name: "last", HoldsState: true}},
		"byN.Equal(1).First(ctx)":                nil,
		"cache[1] = 1; rand.Int()":               nil,
		"last := cache[1]; last++; save(ctx, r)": nil,
	} {
		if got := check(t, "f(a, b)", body).Globals; !maps.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", body, got, want)
		}
	}
}

func TestAContextIsFoundUnderAnyName(t *testing.T) {
	wantMistakes(t, "never stored", map[string]bool{
		"_ = func(c *Alias) { r, _ := rows.Get(c, 1); r.N++ }":                         true,
		"_ = func(u *unit) { r, _ := rows.Get(u.ctx, 1); r.N++ }":                      true,
		"u := &unit{ctx}; c := u.ctx; var r, _ = rows.Get(c, 1); r.N++":                true,
		"w := wrapper{ctx}; r, _ := rows.Get(w, 1); r.N++":                             true,
		"w := wrapper{ctx}; r, _ := rows.Get(w.Context, 1); r.N++":                     true,
		"u := unit{ctx}; r, _ := rows.Get(u.ctx, 1); r.N++; u.store(r.N)":              false,
		"_ = func(v reader) { r, _ := rows.Get(v.ctx, 1); r.N++ }":                     false,
		"type Cycle = *Cycle; var c Cycle; rows.Get(c, 1)":                             false,
		`guest.Command("g()", func(c *other.C) { r, _ := rows.Get(c, 1); r.N++ }, "")`: true,
	})
	wantMistakes(t, "aliased can fail", map[string]bool{"aliased(ctx)": true, "return r, aliased(ctx)": false})
}

func TestAChangeInAPageMustBeStored(t *testing.T) {
	const page = "p := rows.Page(ctx, nil, 9); "
	wantMistakes(t, "never stored", map[string]bool{
		page + "for i := range p { p[i].Value.N++ }":                         true,
		page + "p[0].Value.add(); n = len(p)":                                true,
		page + "for _, r := range p { r.Value.N++ }":                         true,
		page + "p[0].Value.N++; rows.Set(ctx, p[0].Key, p[0].Value)":         false,
		page + "p[0].Value.N++; for _, r := range p { save(ctx, r.Value) }":  false,
		page + "r := &p[0]; p[0].Value.N++; save(ctx, r.Value)":              false,
		page + "for _, r := range p { r.Value.N++; l = append(l, r.Value) }": false,
		page + "p[0], p[1] = p[1], p[0]":                                     false,
	})
}

func TestTwoCopiesOfARowMustNotOverwriteEachOther(t *testing.T) {
	const a, b = "a, ok := rows.Get(ctx, sourceID); ", "b, found := rows.Get(ctx, target); "
	const debit, credit = "a.N -= 3; rows.Set(ctx, sourceID, a); ", "b.add(); rows.Set(ctx, target, b); "
	const refuse, move = " { return r, &Failure{target} }; ", debit + credit
	keys := func(source, target string) string {
		return strings.NewReplacer("sourceID", source, "target", target).Replace(a + b + move)
	}
	wantMistakes(t, "a and b are copies of one row of rows", map[string]bool{
		a + b + move: true,
		a + b + "if !ok || !found || a.N < 3" + refuse + move:              true,
		a + b + "rows.Set(ctx, sourceID, a-3); rows.Set(ctx, target, b+3)": true,
		keys("1", "1"):                   true,
		keys("target.From", "target.To"): true,
		keys("1", "2"):                   false,
		keys("target", "target+1"):       false,
		"target.check(); " + keys("target.From", "target.To"):     false,
		a + debit + b + credit:                                    false,
		a + debit + debit:                                         false,
		"if sourceID == target" + refuse + a + b + move:           false,
		"validate(sourceID, target); " + a + b + move:             false,
		a + b + "if !a.IsBuyer || b.IsBuyer" + refuse + move:      false,
		a + b + "if !ok || found" + refuse + move:                 false,
		a + b + debit + "b, _ = rows.Get(ctx, target); " + credit: false,
	})
}

func TestRowsOfAnIndexAreCheckedToo(t *testing.T) {
	wantMistakes(t, "a row of rows, which is never stored", map[string]bool{
		"_, r, _ := byN.Get(ctx, 1); r.N++":                           true,
		"var _, r, _ = byN.Reverse().First(ctx); r.add()":             true,
		"s := byN.Start(1); for _, r := range s.All(ctx) { r.N = 0 }": true,
		`p, _ := byN.Equal(1).Page(ctx, "", 9); p[0].Value.N++`:       true,
		"k, r, _ := byN.Get(ctx, 1); r.N++; rows.Set(ctx, k, r)":      false,
		"k, r, _ := byN.Get(ctx, 1); k.N++":                           false,
		get + "r.N++; rows.Insert(ctx, r)":                            false,
	})
	const read = "i, a, _ := byN.Get(ctx, sourceID); j, b, _ := byN.Get(ctx, target); "
	const move = "a.M--; b.M++; rows.Set(ctx, i, a); rows.Set(ctx, j, b)"
	wantMistakes(t, "a and b are copies of one row of rows", map[string]bool{
		read + move: true,
		read + "if i == j { return r, nil }; " + move:             false,
		read + "if sourceID == target { return r, nil }; " + move: false,
	})
}

func TestBothPartsOfASharedQueryAreChecked(t *testing.T) {
	declare := func(access, rest string) string {
		return `guest.SharedQuery("q(a, b)", func(_ *guest.View, ` + access + `, func(_ *guest.SharedView, ` + rest + `, "")`
	}
	wantMistakes(t, "q: the argument a would go to the parameter b", map[string]bool{
		declare("a, b int) bool {}", "ok bool, a, b int) {}"): false,
		declare("b, a int) bool {}", "ok bool, a, b int) {}"): true,
		declare("a, b int) bool {}", "ok bool, b, a int) {}"): true,
	})
	for _, body := range []string{
		declare("a, b int) bool { last = a }", "ok bool, a, b int) { cache[1] = 1 }"),
		declare("a, b int) bool {}", "ok bool, a, b int) { last = a }"),
	} {
		if got := check(t, "f(a, b)", body).Globals["q"]; got != (lint.Global{Name: "last", HoldsState: true}) {
			t.Errorf("%s: got %v", body, got)
		}
	}
}
