package guesttest

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"log"
	"os"
	"strings"
	"testing"

	"statehouse.invalid/sdk/guest"
)

type program struct{ testing.TB }

func (program) Helper()                                {}
func (program) Log(...any)                             {}
func (program) Logf(format string, arguments ...any)   { log.Printf(format, arguments...) }
func (program) Fatalf(format string, arguments ...any) { log.Fatalf(format, arguments...) }

// PlayLines answers each line of the standard input.
func PlayLines() {
	host, lines := NewEmpty(program{}), bufio.NewScanner(os.Stdin)
	for lines.Buffer(nil, 64<<20); lines.Scan(); {
		fmt.Println("=", strings.ReplaceAll(host.playLine(lines.Text()), "\n", " "))
	}
}

func (h *Host) playLine(line string) string {
	switch verb, rest, _ := strings.Cut(line, " "); verb {
	case "create":
		h.state = newState()
		h.Create().Want(nil)
	case "load":
		h.state = newState()
		for _, row := range strings.Fields(rest) {
			key, value, _ := strings.Cut(row, ":")
			h.state.put(fromHex(key), fromHex(value))
		}
	case "upgrade":
		_, err := h.Send(guest.Input{Kind: guest.InputUpgraded})
		return shown([]byte("ok"), err)
	case "apply":
		return shown(h.Send(guest.Input{Bytes: []byte(rest)}))
	case "query":
		return shown(h.Send(guest.Input{Kind: guest.InputQuery, Bytes: []byte(rest)}))
	case "operator":
		h.User = "\x01tables"
		defer func() { h.User = "" }()
		return h.playLine(rest)
	case "step":
		entries := h.Outbox()
		if entries == nil {
			return "idle"
		}
		h.fire(entries[0])
		if kept, ok := h.state.entries[entries[0].ID]; ok {
			return "crashed " + kept.Reason
		}
	case "rows":
		var rows []string
		for _, row := range h.state.rows {
			rows = append(rows, fmt.Sprintf("%x:%x", row.Key, row.Value))
		}
		return strings.Join(rows, " ")
	default:
		log.Fatalf("unknown verb %q", verb)
	}
	return "ok"
}

func fromHex(text string) []byte {
	data, err := hex.DecodeString(text)
	if err != nil {
		log.Fatal(err)
	}
	return data
}

func shown(answer []byte, err error) string {
	switch err := err.(type) {
	case *guest.Refusal:
		return fmt.Sprintf("refused %d %s", err.Code, err.Message)
	case *Crash:
		return "crashed " + err.Reason
	}
	return string(answer)
}
