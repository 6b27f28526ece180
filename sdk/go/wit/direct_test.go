package wit

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

type nothing struct{}

type mixture struct {
	A               *uint8
	Text            string
	LongerThanAWord []pair
	Wide            *uint64
	Shapes          []shape
	Lists           [][]*bool
}

type everyday struct {
	Time   time.Time
	Day    Date
	Price  Decimal
	ID     UUID
	Colour colour
	Weight float32
	Data   []byte
	Map    map[int8]*nothing
}

type wideKey struct {
	Tuple
	Pair pair
	Time time.Time
	ID   UUID
}

// fragments has valid text, and then bytes that are not UTF-8.
var fragments = []string{
	"a", "plain words", " ", "0", "9", "-", ".", "e", ",", ":", "[", "]", "{", "}", "null", `"`, `\`, "\x00", "\x01", "\x1f", "\x7f",
	"ü", "\u0800", "甘", "\ud7ff", "\ufffd", "😀", "\xff", "\x80", "\xc1\x80", "\xc3", "\xe3\x81", "\xe0\x80\x80", "\xed\xa0\x80",
}

// generate fills a variable. Some of its values are invalid.
func generate(random *rand.Rand, v reflect.Value) {
	number := int64(random.Uint64()) >> max(random.IntN(80)-16, 0)
	special := map[string]any{
		"Time": time.Unix(number>>24, number%1e9), "Decimal": NewDecimal(number, uint8(random.IntN(105))),
		"Date": Date{random.IntN(10_100), time.Month(random.IntN(13)), random.IntN(32)}, "UUID": UUID{3: byte(number)},
		"colour": []colour{"red", "green", "blue"}[random.IntN(3)], "Variant": Variant{},
	}
	switch kind := v.Kind(); {
	case special[v.Type().Name()] != nil:
		v.Set(reflect.ValueOf(special[v.Type().Name()]))
	case v.CanInt(), v.CanUint(), v.CanFloat():
		v.Set(reflect.ValueOf(number).Convert(v.Type()))
	case kind == reflect.Bool:
		v.SetBool(number < 0)
	case kind == reflect.String:
		for range random.IntN(5) {
			v.SetString(v.String() + fragments[random.IntN(len(fragments))])
		}
	case kind == reflect.Struct:
		for at := range v.NumField() {
			generate(random, v.Field(at))
		}
	case number < 0:
	case kind == reflect.Pointer:
		generate(random, allocate(v))
	case kind == reflect.Map:
		v.Set(reflect.ValueOf(map[int8]*nothing{int8(number): {}, 5: nil}))
	default:
		for at := range random.IntN(7) {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			generate(random, v.Index(at))
		}
	}
}

// variations returns the bytes, a beginning of them, and some with a small change.
func variations(random *rand.Rand, data []byte) [][]byte {
	all := [][]byte{data, data[:random.IntN(len(data))]}
	for range 8 {
		at, fragment := random.IntN(len(data)), []byte(fragments[random.IntN(len(fragments))])
		all = append(all, slices.Concat(data[:at], fragment[:random.IntN(len(fragment)+1)], data[at+random.IntN(2):]))
	}
	return all
}

func TestTheDirectCodecAgreesWithTheGeneralOne(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for _, example := range []any{
		"", 0, int8(0), int32(0), uint16(0), uint64(0), []string{}, []nothing{}, shape{}, pair{}, wideKey{}, mixture{}, everyday{},
	} {
		p, _ := planOf(reflect.TypeOf(example))
		valid, direct := 0, 0
		for range 1000 {
			value := reflect.New(p.goType)
			generate(random, value.Elem())
			json, failed := p.encode(nil, value.Elem())
			if got := p.write(nil, value.UnsafePointer()); got != nil && (failed != nil || !bytes.Equal(got, json)) {
				t.Fatalf("wrote %q, want %q, %v", got, json, failed)
			} else if got != nil && p.readWhole(json, reflect.New(p.goType).UnsafePointer()) {
				direct++
			}
			if p.canBeKey {
				compareKeys(t, random, p, value)
			}
			if failed == nil {
				valid++
				compareReaders(t, p, variations(random, json))
			}
		}
		if valid < 100 || 2*direct < valid {
			t.Errorf("%T: the direct codec took only %d of %d valid values", example, direct, valid)
		}
	}
}

func compareReaders(t *testing.T, p *plan, inputs [][]byte) {
	for _, json := range inputs {
		got, want, r := reflect.New(p.goType), reflect.New(p.goType), reader{json: json}
		isValid := p.decode(&r, want.Elem()) == nil && r.end() == nil
		if p.readWhole(json, got.UnsafePointer()) && !(isValid && reflect.DeepEqual(got.Interface(), want.Interface())) {
			t.Fatalf("%q: read %v, want %v, valid %v", json, got.Elem(), want.Elem(), isValid)
		}
	}
}

func compareKeys(t *testing.T, random *rand.Rand, p *plan, value reflect.Value) {
	key, failed := p.appendKey(nil, value.Elem())
	if got := p.writeKey(nil, value.UnsafePointer()); got != nil && (failed != nil || !bytes.Equal(got, key)) {
		t.Fatalf("wrote the key %x, want %x, %v", got, key, failed)
	} else if failed != nil {
		return
	}
	for _, key := range variations(random, key) {
		got, want := reflect.New(p.goType), reflect.New(p.goType).Elem()
		if p.readPlainKey(string(key), 0, got.UnsafePointer()) == len(key) && (ReadKey(key, want) != nil || !got.Elem().Equal(want)) {
			t.Fatalf("%x: read the key %v, want %v", key, got.Elem(), want)
		}
	}
}
