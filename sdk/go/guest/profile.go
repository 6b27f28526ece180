package guest

import "statehouse.invalid/sdk/wit"

// Profile has the interface profile of machine.wit. A [Host] implements it for roles and claims.
type Profile interface {
	CallerRoles() []string
	CallerClaims() string
}

func (v *View) profile(part string) Profile {
	v.needCaller(part)
	profile, ok := v.host.(Profile)
	if !ok {
		panic("the project's bindings lack the interface profile: run `statehouse module update`")
	}
	return profile
}

// Roles returns the names of the caller's roles, sorted. The end of a lease, a timer and a reply have none.
func (v *View) Roles() []string { return v.profile("roles").CallerRoles() }

// Claims returns the claims of an end user's token that the operator has listed, as a JSON object. It is {} for all other
// callers.
func (v *View) Claims() string { return v.profile("claims").CallerClaims() }

// Claim returns one of the caller's claims, unless it is absent or null. It panics if the claim has another type.
//
//	email, ok := guest.Claim[string](ctx, "email")
func Claim[T any](r Reader, name string) (value T, ok bool) {
	json, err := wit.FieldOf([]byte(r.view().Claims()), name)
	if ok = err == nil && json != nil && string(json) != "null"; ok {
		err = wit.Unmarshal(json, &value, wit.Lenient)
	}
	if err != nil {
		panic("cannot read the claim " + name + ": " + err.Error())
	}
	return value, ok
}
