// Package machine is a resident machine without state. Each command tries a feature of Go that depends on the
// runtime, and must give the same result whatever the instance has done before.
package machine

import (
	"context"
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	types "example.com/tally/gen/statehouse_machine_types"
	witTypes "example.com/tally/gen/wit/types"
)

type Answer = witTypes.Result[[]byte, types.Refusal]

func Save() witTypes.Result[witTypes.Unit, string] {
	return witTypes.Ok[witTypes.Unit, string](witTypes.Unit{})
}

func Restore() witTypes.Result[witTypes.Unit, string] { return Save() }

func Apply(_ types.Context, input types.Input) Answer {
	if input.Tag() != types.Input_Command {
		return witTypes.Ok[[]byte, types.Refusal](nil)
	}
	return Query(types.View{}, input.Command())
}

func Query(_ types.View, request []byte) Answer {
	return witTypes.Ok[[]byte, types.Refusal](fmt.Append(nil, run(string(request))))
}

func run(command string) any {
	word, argument, _ := strings.Cut(command, " ")
	switch word {
	case "choices":
		return choices()
	case "histories":
		return isSameForAllHistories(5) && isSameForAllHistories(150_000)
	case "changes":
		return changes()
	case "workers":
		return workers()
	case "timeout":
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		time.AfterFunc(time.Second, func() {}).Stop()
		return ctx.Err()
	case "file":
		_, err := os.ReadFile("go.mod")
		return err
	case "network":
		_, err := net.Dial("tcp", argument)
		return err
	case "sleep":
		time.Sleep(time.Microsecond)
	case "wait":
		<-time.After(time.Hour)
	case "leak":
		go func() { select {} }()
	case "later":
		time.AfterFunc(time.Second, remind)
	}
	return len(command)
}

func remind() {}

// choices shows the results that Go leaves to chance.
func choices() string {
	plain, concurrent := map[any]bool{}, sync.Map{}
	for _, key := range []any{"a", "b", "c", 1, int64(1), uint64(1), 2.5} {
		plain[key] = true
		concurrent.Store(fmt.Sprintf("%T%[1]v", key), true)
	}
	var order []any
	for key := range plain {
		order = append(order, reflect.TypeOf(key), key)
	}
	for key := range concurrent.Range {
		order = append(order, key)
	}
	ready := make(chan bool)
	close(ready)
	for range 16 {
		select {
		case <-ready:
			order = append(order, 0)
		case <-ready:
			order = append(order, 1)
		}
	}
	return fmt.Sprint(order, reflect.ValueOf(plain).MapKeys(), maphash.String(maphash.MakeSeed(), "a"), rand.Int())
}

// isSameForAllHistories fills two maps with the same keys in different ways. Among 150,000 keys, some have equal
// hashes of 32 bits.
func isSameForAllHistories(count int) bool {
	first, second := map[int]bool{}, make(map[int]bool, 100)
	for key := range count {
		first[key], second[count-1-key] = true, true
	}
	order := slices.Collect(maps.Keys(first))
	return len(order) == count && slices.Equal(order, slices.Collect(maps.Keys(second)))
}

// changes modifies maps while it ranges over them, and counts the entries that it sees.
func changes() string {
	numbers := map[int]int{}
	for key := range 100 {
		numbers[key] = 0
	}
	pairs, updated := 0, 0
	for key := range numbers {
		pairs++
		delete(numbers, key^1)
	}
	for _, value := range numbers {
		updated += value
		for key := range numbers {
			numbers[key] = 1
		}
	}
	odd, sum, cleared := map[float64]int{}, 0, 0
	odd[math.NaN()], odd[math.NaN()], odd[0] = 1, 2, 4
	for _, value := range odd {
		runtime.GC()
		sum += value
	}
	for range odd {
		cleared++
		clear(odd)
	}
	return fmt.Sprint(pairs, updated, sum, cleared)
}

// workers returns while some of its goroutines have yet to end, and while the garbage collector runs.
func workers() int {
	results, sum := make(chan []byte), 0
	for range 8 {
		go func() {
			results <- make([]byte, 1<<20)
			garbage = make([]byte, 1<<20)
		}()
	}
	for range 8 {
		sum += len(<-results) >> 20
	}
	return sum
}

var garbage []byte
