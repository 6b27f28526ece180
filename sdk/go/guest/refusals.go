package guest

// This file has the refusals that tables raise. They unwind the machine's function as panics, so no caller can overlook one.

import "strings"

// Duplicate is the error of a write that a unique index forbids. It refuses the input, unless [Try] handles it.
type Duplicate struct {
	Table  string
	Fields []string
	// Key is that of the other row, of the table's type K.
	Key any

	shownKey string
}

// Error has no values or keys, because clients receive it.
func (d *Duplicate) Error() string {
	return "the table " + d.Table + " already has a row with this " + strings.Join(d.Fields, ", ")
}

func (d *Duplicate) withKey() string { return d.Error() + " (key " + d.shownKey + ")" }

func (i *index) duplicate(other []byte) *Duplicate {
	key, err := i.table.decodeKey(other)
	i.table.check(err)
	return &Duplicate{i.table.name, i.names(), key.Interface(), i.table.showKey(other)}
}

// Try is like [Atomic]. If f writes a duplicate, Try also undoes f, and returns the result of onDuplicate.
//
//	return guest.Try(ctx,
//		func() *Failure { users.Insert(ctx, user); return nil },
//		func(*guest.Duplicate) *Failure { return &Failure{EmailTaken: true} })
func Try[F any](ctx *Context, f func() *F, onDuplicate func(*Duplicate) *F) (failure *F) {
	defer func() {
		if duplicate, ok := ctx.raised.(*Duplicate); ok && ctx.isRaised(recover()) {
			failure = Atomic(ctx, func() *F { return onDuplicate(duplicate) })
		}
	}()
	return Atomic(ctx, f)
}

func notReady(what string) *Refusal {
	return refusalWith(CodeIndexNotReady, what+" is not ready: see `statehouse table list`")
}

// raise ends the machine's function with a [*Duplicate] or a [*Refusal].
func (v *View) raise(err error) {
	v.raised = err
	panic(err)
}

// isRaised reports whether a recovered value comes from raise. It lets any other panic go on.
func (v *View) isRaised(recovered any) bool {
	if recovered != nil && recovered != v.raised {
		panic(recovered)
	}
	v.raised = nil
	return recovered != nil
}

// catch is deferred to turn a raised error into the input's refusal. It leaves crashes alone, with their stacks.
func (v *View) catch(refusal **Refusal) {
	if err := v.raised; err != nil && v.isRaised(recover()) {
		*refusal = refusalOf(err)
	}
}

// refusalOf returns the refusal for an error, or nil if that is a mistake of the machine.
func refusalOf(err error) *Refusal {
	if duplicate, ok := err.(*Duplicate); ok {
		return refusalWith(CodeDuplicate, duplicate.Error())
	}
	refusal, _ := err.(*Refusal)
	return refusal
}
