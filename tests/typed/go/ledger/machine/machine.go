// Package machine has a table of version 2. Its upgrade first writes rows of version 1, which saves building the former
// module.
package machine

import (
	"errors"
	"strconv"

	"statehouse.invalid/sdk/guest"
)

type Account struct{ Cents uint32 }

var accountsV1 = guest.NewTable[string, int32]("accounts")
var accounts = guest.WithVersion(accountsV1, 2, toCents)

func toCents(euros int32) (Account, error) {
	if euros < 0 {
		return Account{}, errors.New("the balance is negative")
	}
	return Account{Cents: uint32(euros) * 100}, nil
}

func init() {
	guest.Hook("upgrade(rows)", fill, "Writes rows of version 1.")
	guest.Query("account(name)", account, "Answers an account, if it exists.")
}

func fill(ctx *guest.Context, rows int32) {
	for euros := range rows {
		accountsV1.Set(ctx, strconv.Itoa(int(euros)), euros)
	}
	accountsV1.Set(ctx, "eve", -1)
}

func account(view *guest.View, name string) *Account {
	if account, ok := accounts.Get(view, name); ok {
		return &account
	}
	return nil
}
