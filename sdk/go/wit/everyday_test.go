package wit

import (
	"bytes"
	"math/big"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestDecimalsComputeAndSortLikeFractions(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	draw := func() (Decimal, *big.Rat, int) {
		places := random.IntN(5)
		d := NewDecimal(int64(random.Uint64())>>random.IntN(64), uint8(places))
		exact, _ := new(big.Rat).SetString(d.String())
		return d, exact, places
	}
	want := func(got Decimal, exact *big.Rat, places int) {
		t.Helper()
		if want, _ := ParseDecimal(exact.FloatString(places)); got.String() != want.String() {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
	for range 3000 {
		a, x, placesA := draw()
		b, y, placesB := draw()
		want(a.Add(b), new(big.Rat).Add(x, y), max(placesA, placesB))
		want(a.Sub(b), new(big.Rat).Sub(x, y), max(placesA, placesB))
		want(a.Mul(b), new(big.Rat).Mul(x, y), placesA+placesB)
		want(a.Round(uint8(placesB)), x, placesB)
		var read Decimal
		key := a.Round(9).appendKey(nil)
		err := ReadKey(key, reflect.ValueOf(&read).Elem())
		if err != nil || read.Cmp(a) != 0 || a.Cmp(b) != x.Cmp(y) || bytes.Compare(key, b.appendKey(nil)) != x.Cmp(y) {
			t.Fatalf("%v and %v: got the key %x, and back %v, %v", a, b, key, read, err)
		}
	}
}

func TestEverydayValuesOfGo(t *testing.T) {
	type UUID [16]byte
	type civilDate Date
	for want, value := range map[string]any{
		`"1969-12-31T23:59:59.999999Z"`:          time.Unix(0, -1).In(time.FixedZone("", 3600)),
		`"0001-01-01T00:00:00Z"`:                 time.Time{},
		`"0"`:                                    Decimal{},
		`"2028-02-29"`:                           Date{2028, time.March, 1}.AddDays(-1),
		`"ab000000-0000-0000-0000-000000000000"`: UUID{0xab},
		`{"year":"2027","month":"1","day":"2"}`:  civilDate{2027, 1, 2},
	} {
		if json, err := Marshal(value); string(json) != want {
			t.Errorf("got %s, %v, want %s", json, err, want)
		}
	}
	long, _ := ParseDecimal(strings.Repeat("9", 100))
	for part, value := range map[string]any{
		"found 2027-2-29": Date{2027, 2, 29}, "found 0-0-0": Date{}, "at most 100 digits": long.Add(long),
		"found the year 10000": time.Unix(secondsLast+1, 0),
	} {
		_, err := Marshal(value)
		wantError(t, err, part)
		_, err = AppendKey(nil, reflect.ValueOf(value))
		wantError(t, err, part)
	}
}

func TestFormerNamesAndDefaults(t *testing.T) {
	type row struct {
		Heading string `wit:"title,formerly=a,formerly=b,default=5, or so"`
		Sizes   []int8 `wit:"default=[1, 2]"`
	}
	for json, want := range map[string]string{`{}`: "5, or so", `{"b":"y","a":"x"}`: "y", `{"a":1,"title":"z"}`: "z"} {
		var read row
		if err := Unmarshal([]byte(json), &read, Stored); err != nil || !reflect.DeepEqual(read, row{want, []int8{1, 2}}) {
			t.Errorf("%s: got %v, %v", json, read, err)
		}
	}
	wantError(t, Unmarshal([]byte(`{}`), new(row), Strict), "value.title: expected string, but it is missing")
	wantError(t, Unmarshal([]byte(`{"a":"x"}`), new(row), Edited), `unknown field "a"`)
	for part, field := range map[string]reflect.StructField{
		"expected u8, found 300": {Type: reflect.TypeFor[uint8](), Tag: `wit:"default=300"`},
		"cannot have a default":  {Type: reflect.TypeFor[*uint8](), Tag: `wit:"default=3"`},
		"unknown option":         {Type: reflect.TypeFor[uint8](), Tag: `wit:"former=b"`},
		"is used twice":          {Type: reflect.TypeFor[uint8](), Tag: `wit:"formerly=a"`},
		"write formerly= before": {Type: reflect.TypeFor[string](), Tag: `wit:"default=x,formerly=b"`},
	} {
		field.Name = "A"
		wantError(t, Check(reflect.StructOf([]reflect.StructField{field})), part)
	}
}
