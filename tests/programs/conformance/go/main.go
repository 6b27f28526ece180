// The conformance test in Go, without the library.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

var input = bufio.NewReader(os.Stdin)

func readLine() string {
	line, err := input.ReadString('\n')
	if err != nil {
		panic(err)
	}
	return strings.TrimSuffix(line, "\n")
}

func ask(request string) string {
	fmt.Println(request)
	return readLine()
}

func ok(answer any) { fmt.Printf("{\"ok\":%v}\n", answer) }

func main() {
	name, members, _ := strings.Cut(readLine()[2:], `":{`)
	if name == "refuse" || name == "fail" || name == "raise" {
		ask(`{"delete":{"table":"notes","key":1}}`)
	}
	switch name {
	case "add":
		ok(ask(`{"insert":{"table":"notes",` + members))
	case "find":
		ok(ask(`{"find":{"table":"notes","by":["author"],"limit":10,` + members))
	case "large":
		ask(`{"set":{"table":"texts","key":1,"value":"` + strings.Repeat("x", 1<<20) + `"}}`)
		ok(len(ask(`{"get":{"table":"texts","key":1}}`)))
	case "allocate":
		count, _ := strconv.Atoi(strings.Trim(members[12:], "}"))
		held := make([][]byte, count)
		for at := range held {
			held[at] = make([]byte, 1_000_000)
		}
		ok(len(held))
	case "recover":
		defer func() { ok(recover()) }()
		time.Sleep(time.Hour)
		panic(`"caught"`)
	case "leave":
		ok(`"left"`)
		os.Exit(0)
	case "refuse":
		fmt.Println(`{"err":"no"}`)
	case "fail":
		ok("null")
		os.Exit(3)
	default:
		panic("raised")
	}
}
