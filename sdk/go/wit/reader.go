package wit

import (
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// depthMax limits the nesting of arrays and objects.
const depthMax = 64

// reader reads the tokens of JSON.
type reader struct {
	json  []byte
	at    int
	depth int
	mode  Mode
}

func isSpace(c byte) bool { return c == ' ' || c == '\n' || c == '\r' || c == '\t' }

// peek skips spaces and returns the next byte, or 0 at the end.
func (r *reader) peek() byte {
	for ; r.at < len(r.json); r.at++ {
		if c := r.json[r.at]; !isSpace(c) {
			return c
		}
	}
	return 0
}

// take reads the next byte if it is c.
func (r *reader) take(c byte) bool {
	if r.peek() != c {
		return false
	}
	r.at++
	return true
}

// word reads true, false or null if it comes next.
func (r *reader) word(word string) bool {
	r.peek()
	if end := r.at + len(word); end <= len(r.json) && string(r.json[r.at:end]) == word {
		r.at = end
		return true
	}
	return false
}

func (r *reader) end() *problem {
	if r.peek(); r.at < len(r.json) {
		return r.invalid("the end")
	}
	return nil
}

// shown returns the text from a position up to the reader's, or the rest, for an error message.
func (r *reader) shown(start int) string {
	end := r.at
	if end <= start {
		end = len(r.json)
	}
	if start == end {
		return "nothing"
	}
	return shortened(string(r.json[start:min(end, start+shownBytesMax+1)]))
}

func (r *reader) invalid(expected string) *problem {
	return &problem{message: "invalid JSON: expected " + expected + ", found " + r.shown(r.at)}
}

// mismatch reports that the value at start does not have the expected type.
func (r *reader) mismatch(start int, expected string) *problem {
	r.at = start
	if r.skip() != nil {
		r.at = start
	}
	return &problem{message: "expected " + expected + ", found " + r.shown(start)}
}

// number reads a number and returns its text, or nil if none comes next.
func (r *reader) number() []byte {
	r.peek()
	at := r.at
	one := func(set string) bool {
		if at < len(r.json) && strings.IndexByte(set, r.json[at]) >= 0 {
			at++
			return true
		}
		return false
	}
	digits := func() bool {
		start := at
		for at < len(r.json) && isDigit(r.json[at]) {
			at++
		}
		return at > start
	}
	one("-")
	if first := at; !digits() || r.json[first] == '0' && at > first+1 || one(".") && !digits() {
		return nil
	}
	if one("eE") {
		if one("+-"); !digits() {
			return nil
		}
	}
	text := r.json[r.at:at]
	r.at = at
	return text
}

// text reads a string, whose quote comes next. The result may be a part of the input.
func (r *reader) text() ([]byte, *problem) {
	var unescaped []byte
	r.at++
	for start := r.at; r.at < len(r.json); {
		switch c := r.json[r.at]; {
		case c == '"':
			text := r.json[start:r.at]
			if unescaped != nil {
				text = append(unescaped, text...)
			}
			if r.at++; !utf8.Valid(text) {
				return nil, &problem{message: "invalid JSON: a string is not UTF-8"}
			}
			return text, nil
		case c == '\\':
			unescaped = append(unescaped, r.json[start:r.at]...)
			char, ok := r.escape()
			if !ok {
				return nil, r.invalid("an escape of a character that is not a lone surrogate")
			}
			unescaped, start = utf8.AppendRune(unescaped, char), r.at
		case c < ' ':
			return nil, &problem{message: "invalid JSON: a string has a control character that is not escaped"}
		default:
			r.at++
		}
	}
	return nil, r.invalid("the end of a string")
}

// escape reads the escape that begins with the next byte, or the two escapes of a surrogate pair.
func (r *reader) escape() (rune, bool) {
	rest := r.json[r.at:]
	if len(rest) > 1 {
		if short := strings.IndexByte(escapes, rest[1]); short >= 0 {
			r.at += 2
			return rune(escaped[short]), true
		}
	}
	char, ok := codeUnit(rest)
	length := 6
	if ok && utf16.IsSurrogate(char) {
		low, _ := codeUnit(rest[6:])
		char, length = utf16.DecodeRune(char, low), 12
		ok = char != utf8.RuneError
	}
	if ok {
		r.at += length
	}
	return char, ok
}

// codeUnit returns the number of an escape such as \u00e4 at the beginning of a text.
func codeUnit(text []byte) (rune, bool) {
	if len(text) < 6 || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	unit, err := strconv.ParseUint(string(text[2:6]), 16, 16)
	return rune(unit), err == nil
}

// items reads an array or object, whose opening bracket comes next, and calls each for every item.
func (r *reader) items(closing byte, each func() *problem) *problem {
	r.at++
	if r.depth++; r.depth > depthMax {
		return &problem{message: "the JSON is nested more than " + strconv.Itoa(depthMax) + " levels deep"}
	}
	for first := true; !r.take(closing); first = false {
		if !first && !r.take(',') {
			return r.invalid("a comma or " + string(rune(closing)))
		}
		if failed := each(); failed != nil {
			return failed
		}
	}
	r.depth--
	return nil
}

// members reads an object, whose brace comes next. The function each reads the value of every member.
func (r *reader) members(each func(name []byte) *problem) *problem {
	return r.items('}', func() *problem {
		if r.peek() != '"' {
			return r.invalid("a name in quotes")
		}
		name, failed := r.text()
		if failed != nil {
			return failed
		}
		if !r.take(':') {
			return r.invalid("a colon")
		}
		return each(name)
	})
}

// value reads any value, and returns its JSON.
func (r *reader) value() ([]byte, *problem) {
	r.peek()
	start := r.at
	failed := r.skip()
	return r.json[start:r.at:r.at], failed
}

// skip reads any value.
func (r *reader) skip() *problem {
	switch r.peek() {
	case '"':
		_, failed := r.text()
		return failed
	case '[':
		return r.items(']', r.skip)
	case '{':
		return r.members(func([]byte) *problem { return r.skip() })
	}
	if r.word("true") || r.word("false") || r.word("null") || r.number() != nil {
		return nil
	}
	return r.invalid("a value")
}
