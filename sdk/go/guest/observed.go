package guest

// Queries whose answers a node may reuse get a blank position, and ask for its parts by reserved keys.

import (
	"reflect"
	"strconv"
)

// observeQuery asks whether the library can take a blank position.
const observeQuery = `{"$observe":{}}`

// ask returns the node's reply, or nothing if the node does not observe this input.
func (v *View) ask(question string) string {
	if v.input.Revision != 0 || v.input.Kind != InputQuery {
		return ""
	}
	reply, _ := v.host.Get([]byte("\x00?" + question))
	return string(reply)
}

// position returns a part of the input's position.
func (v *View) position(name string, given uint64) uint64 {
	if digits := v.ask(name); digits != "" {
		return must(strconv.ParseUint(digits, 10, 64))
	}
	return given
}

// isSelfContained reports whether a copy of such a value shares nothing that can change.
func isSelfContained(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Struct:
		for i := range t.NumField() {
			if !isSelfContained(t.Field(i).Type) {
				return false
			}
		}
		return true
	case reflect.Array:
		return isSelfContained(t.Elem())
	default:
		return t.Kind() <= reflect.Complex128 || t.Kind() == reflect.String
	}
}

// AccessCheck declares a function that decides whether the caller has access to a subject. If a query looks at its
// caller only in one such check, all users with the same verdict share the rest of its run. That needs a subject
// without pointers, slices and maps, through which the check could change the query's variables.
func AccessCheck[S any](decide func(view *View, subject S) bool) func(reader Reader, subject S) bool {
	// A closure could assign to a query's variables, which a shared run would miss.
	if machine.isRunning() {
		panic("AccessCheck is called during an input: declare the check as a package variable")
	}
	if !isSelfContained(reflect.TypeFor[S]()) {
		return func(reader Reader, subject S) bool {
			// The node logs a check that begins and reports no verdict.
			reader.view().ask("check")
			return decide(reader.view(), subject)
		}
	}
	return func(reader Reader, subject S) bool {
		view := reader.view()
		known := view.ask("check")
		if known == "allowed" || known == "denied" {
			return known == "allowed"
		}
		isAllowed := decide(view, subject)
		if known == "report" && isAllowed {
			view.ask("allowed")
		} else if known == "report" {
			view.ask("denied")
		}
		return isAllowed
	}
}
