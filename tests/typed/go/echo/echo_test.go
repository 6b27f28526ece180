// Passes the cases of one folder through a generated client and through a machine that returns its arguments.
package echo_test

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"reflect"
	"strings"
	"testing"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/machines/echo"
	"statehouse.invalid/sdk/wit"
)

type example struct {
	Function, Input, Output, Hex string
	Mentions                     []string
}

var cases struct{ Valid, Invalid, Keys []example }

// methods has the client's method for each function.
var methods = map[string]reflect.Method{}

func valueType(function string) reflect.Type { return methods[function].Type.In(2) }

func TestMain(m *testing.M) {
	text, err := os.ReadFile(os.Getenv("CASES"))
	if err == nil {
		err = json.Unmarshal(text, &cases)
	}
	if err != nil || len(cases.Valid) == 0 {
		panic(fmt.Sprint("no cases: ", err))
	}
	for _, c := range cases.Valid {
		if _, ok := methods[c.Function]; !ok {
			declare(c.Function)
		}
	}
	m.Run()
}

// declare adds a command to the machine, with the type of the client's method.
func declare(function string) {
	generated := reflect.TypeFor[*echo.Client]()
	for at := range generated.NumMethod() {
		if method := generated.Method(at); strings.EqualFold(method.Name, strings.ReplaceAll(function, "-", "")) {
			methods[function] = method
		}
	}
	value := valueType(function)
	signature := reflect.FuncOf([]reflect.Type{reflect.TypeFor[*guest.Context](), value}, []reflect.Type{value}, false)
	handler := reflect.MakeFunc(signature, func(arguments []reflect.Value) []reflect.Value { return arguments[1:] })
	guest.Command(function+"(value)", handler.Interface(), "")
}

func command(function, arguments string) guest.Input {
	return guest.Input{Bytes: fmt.Appendf(nil, `{"%s":%s}`, function, arguments)}
}

func parse(c example) (reflect.Value, error) {
	value := reflect.New(valueType(c.Function))
	return value.Elem(), wit.Unmarshal([]byte(c.Input), value.Interface(), wit.Strict)
}

func TestMachineWritesValidValuesInOneForm(t *testing.T) {
	host := guesttest.New(t)
	for _, c := range cases.Valid {
		if answer, err := host.Send(command(c.Function, `{"value":`+c.Input+`}`)); string(answer) != c.Output {
			t.Errorf("%v: got %s, %v", c, answer, err)
		}
	}
}

func TestClientWritesAndReadsValidValues(t *testing.T) {
	host, sent := guesttest.New(t), make(chan string, 1)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Statehouse-Index", "1")
		arguments, _ := io.ReadAll(r.Body)
		answer, _ := host.Send(command(path.Base(r.URL.Path), string(arguments)))
		sent <- string(arguments)
		w.Write(answer)
	}))
	defer node.Close()
	generated, err := echo.New(client.Config{Addresses: []string{node.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer generated.Close()
	for _, c := range cases.Valid {
		value, err := parse(c)
		if err != nil {
			t.Fatalf("%v: %v", c, err)
		}
		results := methods[c.Function].Func.Call([]reflect.Value{
			reflect.ValueOf(generated), reflect.ValueOf(t.Context()), value, reflect.ValueOf(client.WithKey("key")),
		})
		if !results[1].IsNil() {
			t.Fatalf("%v: %v", c, results[1])
		}
		want := `{"value":` + c.Output + `}`
		if c.Output == "null" {
			want = "{}"
		}
		if arguments := <-sent; arguments != want {
			t.Errorf("%v: the client sent %s", c, arguments)
		}
		if answer, err := wit.Append(nil, "value", results[0]); string(answer) != c.Output {
			t.Errorf("%v: the client read %s, %v", c, answer, err)
		}
	}
}

func TestInvalidValuesAreRefusedByName(t *testing.T) {
	host := guesttest.New(t)
	for _, c := range cases.Invalid {
		_, ofCodec := parse(c)
		_, ofMachine := host.Send(command(c.Function, `{"value":`+c.Input+`}`))
		var refusal *guest.Refusal
		if ofCodec == nil || !errors.As(ofMachine, &refusal) || refusal.Code != guest.CodeInvalid {
			t.Errorf("%v: got %v and %v", c, ofCodec, ofMachine)
			continue
		}
		for _, word := range c.Mentions {
			if !strings.Contains(ofCodec.Error(), word) || !strings.Contains(refusal.Message, word) {
				t.Errorf("%v: got %v and %v", c, ofCodec, ofMachine)
			}
		}
	}
}

func TestKeys(t *testing.T) {
	for _, c := range cases.Keys {
		value, _ := parse(c)
		key, err := wit.AppendKey(nil, value)
		read := reflect.New(value.Type()).Elem()
		if err == nil {
			err = wit.ReadKey(key, read)
		}
		if err != nil || hex.EncodeToString(key) != c.Hex || !reflect.DeepEqual(read.Interface(), value.Interface()) {
			t.Errorf("%v: got %x, and back %v, %v", c, key, read, err)
		}
	}
}

// The script generates a client from this description too, and compares the two.
func TestMachineDescribesItself(t *testing.T) {
	text, err := guesttest.New(t).Send(guest.Input{Kind: guest.InputQuery, Bytes: []byte(`{"$describe":{}}`)})
	if err == nil {
		err = os.WriteFile(os.Getenv("DESCRIPTION"), text, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}
