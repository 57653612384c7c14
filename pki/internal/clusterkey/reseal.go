// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"

	"github.com/cleatd/cleat/pki/internal/ledger"
)

// sealedRoles are the roles of the keys in the CA's bucket.
var sealedRoles = []string{RoleRoot, RoleIntermediate}

// Reseal returns the JSON object with every sealed key in it sealed with another
// cluster key, or nil if there is none. It finds sealed keys by their format, not by
// field names: a field that a newer version added must not stay sealed with a key
// that is about to be deleted. If the object is the CA's record, decode is not nil, and
// Reseal also increases the version.
func Reseal(raw []byte, decode func([]byte) (Record, error), ring Ring, to Key) ([]byte, error) {
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // large numbers would lose digits
	if err := decoder.Decode(&fields); err != nil {
		return nil, fmt.Errorf("%w: %w", ledger.ErrFormat, err)
	}
	r := resealer{ring: ring, to: to}
	if _, err := r.value(fields); err != nil || r.count == 0 {
		return nil, err
	}
	if decode != nil {
		known, err := decode(raw)
		if err != nil {
			return nil, err
		}
		fields["version"] = known.Version + 1
	}
	return json.Marshal(fields)
}

type resealer struct {
	ring  Ring
	to    Key
	count int
}

// value reseals the strings in a JSON value. It changes objects and lists in place.
func (r *resealer) value(v any) (_ any, err error) {
	switch v := v.(type) {
	case map[string]any:
		for k, each := range v {
			if v[k], err = r.value(each); err != nil {
				return nil, fmt.Errorf("%s: %w", k, err)
			}
		}
	case []any:
		for i, each := range v {
			if v[i], err = r.value(each); err != nil {
				return nil, err
			}
		}
	case string:
		return r.text(v)
	}
	return v, nil
}

func (r *resealer) text(v string) (string, error) {
	sealed, err := base64.StdEncoding.DecodeString(v)
	if err != nil {
		return v, nil // not bytes: they are base64 in JSON
	}
	by, err := r.ring.KeyFor("key", sealed)
	if err != nil || by.id == r.to.id {
		return v, nil
	}
	for _, role := range sealedRoles {
		secret, err := by.unsealBytes(role, sealed)
		if err != nil {
			continue
		}
		defer clear(secret)
		r.count++
		return base64.StdEncoding.EncodeToString(r.to.sealBytes(role, secret)), nil
	}
	return "", fmt.Errorf("%w: it is corrupt, or has a role that this version does not know", ErrSealed)
}
