package wit

// tests/typed/examples has the cases that all languages share. These tests cover what is particular to Go.

import (
	"bytes"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"
)

type colour string

func (colour) Cases() []string { return []string{"red: Like blood.", "green"} }

type shape struct {
	Variant
	Point  bool
	Circle *float64
}

type rights struct {
	Flags
	Read, Write bool
}

type drawing struct {
	HTTPPort int
	Renamed  *string `wit:"title"`
	Shapes   []shape
	Colour   colour
	Rights   rights
	cache    []int `wit:"-"`
}

type pair struct {
	Tuple
	Name   string
	Number int16
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want an error with %q", err, part)
	}
}

func TestMarshal(t *testing.T) {
	for want, value := range map[string]any{
		`{"http-port":"80","title":"a","shapes":[],"colour":"red","rights":["write"]}`: drawing{
			80, Some("a"), nil, "red", rights{Write: true}, []int{1},
		},
		`[{},""]`: struct {
			Tuple
			A map[int]int
			B []byte
		}{},
		`2.9802322387695312e-8`: math.Pow(2, -25),
		`2097152.2`:             float32(2097152.25),
	} {
		if json, err := Marshal(value); string(json) != want {
			t.Errorf("got %s, %v, want %s", json, err, want)
		}
	}
}

func TestValuesWithoutAnEncodingAreRefused(t *testing.T) {
	for part, value := range map[string]any{
		"value.shapes[1]: no case of shape is set": drawing{Shapes: []shape{{Point: true}, {}}},
		"found point and circle":                   shape{Point: true, Circle: Some(1.0)},
		`unknown case "blue"`:                      colour("blue"),
		"is not UTF-8":                             map[string]int{"\xff": 1},
		"expected char":                            Char(0xd800),
	} {
		_, err := Marshal(value)
		wantError(t, err, part)
	}
}

func TestTypesWithoutACounterpartAreRefusedByName(t *testing.T) {
	type tree struct{ Children []tree }
	type badCase struct {
		Variant
		Count int
	}
	type twice struct {
		A int
		B int `wit:"a"`
	}
	for part, value := range map[string]any{
		"tree.Children: wit.tree contains itself":  tree{},
		"badCase.Count: a case must be a pointer":  badCase{},
		"the name a is used twice":                 twice{},
		"Location.name: the field is not exported": time.Location{},
		"option of an option":                      Some(Some(1)),
		"interface {} has no type in WIT":          []any{},
		"must be strings or integers":              map[colour]int{},
		"is not a name in WIT":                     struct{ Größe int }{},
	} {
		wantError(t, Check(reflect.TypeOf(value)), part)
	}
}

func TestModes(t *testing.T) {
	const newFields = `{"new":[{"a":null}],"http-port":1,"shapes":[],"colour":"red","rights":["fly","read"]}`
	const newCases = `{"http-port":1,"shapes":["line",{"square":[1]}],"colour":"blue","rights":[]}`
	var read drawing
	wantError(t, Unmarshal([]byte(newFields), &read, Strict), `unknown field "new"`)
	if err := Unmarshal([]byte(newFields), &read, Stored); err != nil || !read.Rights.Read {
		t.Errorf("got %v, %v", read, err)
	}
	wantError(t, Unmarshal([]byte(newCases), &read, Stored), `value.shapes[0]: unknown case "line"`)
	err := Unmarshal([]byte(newCases), &read, Lenient)
	if err != nil || read.Shapes[0].Unknown != "line" || read.Shapes[1].Unknown != "square" || read.Colour != "blue" ||
		read.Rights.Read {
		t.Errorf("got %v, %v", read, err)
	}
}

func TestMalformedJSONIsRefused(t *testing.T) {
	const valid = `{"x":[true,-1.5e+3,"\ud83d\ude00\n"],"http-port":"1","shapes":[{"circle":2}],"colour":"red","rights":[]}`
	var read drawing
	for length := range len(valid) + 1 {
		if err := Unmarshal([]byte(valid[:length]), &read, Lenient); (err == nil) != (length == len(valid)) {
			t.Errorf("%s: got %v", valid[:length], err)
		}
	}
	for _, value := range []string{
		"[1,]", "[,1]", "01", "1.", "1e", "-", "nul", "\"\xff\"", "\"\n\"", `"\x"`, `"\ud83d\u0041"`, `"\ude00"`, `{1:2}`,
	} {
		wantError(t, Unmarshal([]byte(`{"x":`+value+valid[strings.Index(valid, `,"http`):]), &read, Lenient), "invalid JSON")
	}
	wantError(t, Unmarshal([]byte(valid+"\x00"), &read, Lenient), "expected the end")
	wantError(t, Unmarshal([]byte(`{"x":`+strings.Repeat("[", 1e6)), &read, Lenient), "more than 64 levels")
	wantError(t, Unmarshal([]byte(`"AP8=\n"`), new([]byte), Strict), "base64")
	wantError(t, Unmarshal([]byte(`-0`), new(int8), Strict), "expected s8, found -0")
}

func TestKeysSortLikeTheirValues(t *testing.T) {
	var previous []byte
	for _, key := range []pair{
		{Name: "", Number: 5}, {Name: "a", Number: -300}, {Name: "a", Number: -1}, {Name: "a"}, {Name: "a\x00"},
		{Name: "a\x01", Number: -9}, {Name: "b"},
	} {
		var read pair
		stored, _ := AppendKey(nil, reflect.ValueOf(key))
		err := ReadKey(stored, reflect.ValueOf(&read).Elem())
		if err != nil || read != key || bytes.Compare(previous, stored) >= 0 {
			t.Errorf("%v: got %x after %x, and back %v, %v", key, stored, previous, read, err)
		}
		previous = stored
	}
	wide, _ := AppendKey(nil, reflect.ValueOf(uint32(256)))
	wantError(t, ReadKey(wide, reflect.ValueOf(new(uint8)).Elem()), "is not a value of u8")
}
