package guest

// This file has the reads and writes of `statehouse table` and the console. Statehouse's docs/table-format.md defines them.

import (
	"bytes"
	"errors"
	"reflect"
	"strconv"

	"statehouse.invalid/sdk/wit"
)

// operatorUser is the user of these calls. No client can have that name.
const operatorUser = "\x01tables"

// codeChanged refuses an edit of a row that is no longer the expected one.
const codeChanged = 5

// operation returns the operator's function with a name, or nil.
func operation(role role, name string) func(ctx *Context, arguments []byte) any {
	switch {
	case role == roleCommand && name == "$put":
		return putRows
	case role == roleCommand && name == "$delete":
		return deleteRows
	case role == roleCommand && name == "$reindex":
		return reindexTable
	case role == roleQuery && name == "$get":
		return getRows
	}
	return nil
}

// beginOperation checks the user, reads the arguments, and returns the table that their field name has.
func beginOperation(ctx *Context, json []byte, arguments any, name *string) *table {
	if user, _ := ctx.User(); user != operatorUser {
		ctx.raise(invalid("this function is reserved for the machine's managers: use `statehouse table`"))
	}
	ctx.isOperator = true
	if err := wit.Unmarshal(json, arguments, wit.Strict); err != nil {
		ctx.raise(invalid(err.Error()))
	}
	t := findTable(*name)
	if t == nil {
		ctx.raise(invalid("unknown table " + strconv.Quote(*name) + ": see `statehouse table list`"))
	}
	return t
}

// checkRow refuses the input if the row at this position has an error.
func checkRow(ctx *Context, at int, err error) {
	if err == nil {
		return
	}
	refusal := invalid(err.Error())
	switch err := err.(type) {
	case *Duplicate:
		refusal = &Refusal{CodeDuplicate, err.withKey()}
	case *Refusal:
		refusal = err
	}
	ctx.raise(refusalWith(refusal.Code, "row "+strconv.Itoa(at)+": "+refusal.Message))
}

// parseKey returns the key of the row at a position, as a value and in the store.
func (t *table) parseKey(ctx *Context, at int, json wit.Raw) (key reflect.Value, stored []byte) {
	key = reflect.New(t.key).Elem()
	if err := wit.Unmarshal(json, key.Addr().Interface(), wit.Strict); err != nil {
		checkRow(ctx, at, errors.New("the key's "+err.Error()))
	}
	stored = must(wit.AppendKey(t.prefix, key))
	checkRow(ctx, at, checkSize("the key", stored, keyBytesMax))
	return key, stored
}

func checkExpected(stored []byte, expected *[]byte) error {
	if expected != nil && !bytes.Equal(stored, *expected) {
		return &Refusal{codeChanged, "the row has changed since it was read: read it again"}
	}
	return nil
}

func putRows(ctx *Context, json []byte) any {
	var arguments struct {
		Table string
		Rows  []struct {
			wit.Tuple
			Key, Value wit.Raw
		}
		Expected *[]byte
	}
	var answer struct{ Added, Changed, Unchanged uint32 }
	var greatestID uint64
	t := beginOperation(ctx, json, &arguments, &arguments.Table)
	value := reflect.New(t.valueType())
	for at, given := range arguments.Rows {
		key, storedKey := t.parseKey(ctx, at, given.Key)
		greatestID = max(greatestID, idOf(key))
		checkRow(ctx, at, wit.Unmarshal(given.Value, value.Interface(), wit.Edited))
		row, err := t.encode(value.Elem())
		checkRow(ctx, at, err)
		stored, exists := ctx.host.Get(storedKey)
		switch {
		case bytes.Equal(stored, row):
			answer.Unchanged++
			continue
		case exists:
			answer.Changed++
		default:
			answer.Added++
		}
		checkRow(ctx, at, checkExpected(stored, arguments.Expected))
		checkRow(ctx, at, t.write(ctx, Pair{storedKey, row}, value.Elem()))
	}
	if greatestID > 0 {
		if last, _ := ctx.readNumber(lastIDKey(t.stored)); greatestID > last {
			ctx.writeNumber(lastIDKey(t.stored), greatestID)
		}
	}
	return answer
}

func deleteRows(ctx *Context, json []byte) any {
	var arguments struct {
		Table    string
		Keys     []wit.Raw
		Expected *[]byte
	}
	var answer struct{ Deleted uint32 }
	t := beginOperation(ctx, json, &arguments, &arguments.Table)
	for at, given := range arguments.Keys {
		_, key := t.parseKey(ctx, at, given)
		if stored, exists := ctx.host.Get(key); exists {
			checkRow(ctx, at, checkExpected(stored, arguments.Expected))
			checkRow(ctx, at, t.write(ctx, Pair{Key: key}, reflect.Value{}))
			answer.Deleted++
		}
	}
	return answer
}

func reindexTable(ctx *Context, json []byte) any {
	var arguments struct{ Table string }
	t := beginOperation(ctx, json, &arguments, &arguments.Table)
	if !t.isMaintained() {
		ctx.raise(invalid("the table " + t.name + " has no index or count"))
	}
	if refusal := machine.indexer.reindex(ctx, t); refusal != nil {
		ctx.raise(refusal)
	}
	return nil
}

func getRows(ctx *Context, json []byte) any {
	var arguments struct {
		Table string
		Keys  []wit.Raw
	}
	t := beginOperation(ctx, json, &arguments, &arguments.Table)
	answer := make([]*wit.Result[wit.Raw, string], len(arguments.Keys))
	for at, given := range arguments.Keys {
		_, key := t.parseKey(ctx, at, given)
		stored, exists := ctx.host.Get(key)
		if !exists {
			continue
		}
		answer[at] = new(wit.Result[wit.Raw, string])
		if value, err := t.decode(stored); err != nil {
			answer[at].Err = wit.Some(shortReason(err.Error()))
		} else {
			answer[at].Ok = must(wit.Append(nil, "value", value))
		}
	}
	return answer
}
