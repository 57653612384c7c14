// SPDX-License-Identifier: Apache-2.0

package history

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// porcupineTimeout limits the search in one stretch, whose time can be
// exponential. The check by revisions is complete without it.
const porcupineTimeout = 10 * time.Second

// stretchLength is the least number of accesses that porcupine gets at once.
// What it needs grows with the square of their number.
const stretchLength = 100

// absent is the value of a key that does not exist.
const absent = "absent"

// keyStep reads a value of a key or writes it.
type keyStep struct {
	write bool
	value string
}

// register is a key with a value, or absent.
var register = porcupine.Model{
	Init: func() any { return absent },
	Step: func(state, input, _ any) (bool, any) {
		for _, s := range input.([]keyStep) {
			if !s.write && s.value != state {
				return false, state
			}
			state = s.value
		}
		return true, state
	},
}

// porcupine checks each key with porcupine.
func (c *checker) porcupine() porcupine.CheckResult {
	byKey := map[string][]*operation{}
	for _, op := range c.history.operations {
		if op.applied == nil || op.request.Serializable {
			continue
		}
		for key := range c.keys(op) {
			if all := byKey[key]; len(all) == 0 || all[len(all)-1] != op {
				byKey[key] = append(all, op)
			}
		}
	}
	result := porcupine.Ok
	for key, all := range byKey {
		switch c.checkKey(key, all) {
		case porcupine.Illegal:
			c.fail(RulePorcupine, "porcupine found that %s is not linearizable", key)
			return porcupine.Illegal
		case porcupine.Unknown:
			result = porcupine.Unknown
		}
	}
	return result
}

// keys returns the keys that an operation read by themselves or wrote.
func (c *checker) keys(op *operation) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, s := range op.applied {
			if !s.Prefix && !yield(s.Key) {
				return
			}
			if !s.Prefix || s.Verb != Delete {
				continue
			}
			for _, one := range c.log.at(op.revision) {
				if key := string(one.kv.Key); strings.HasPrefix(key, s.Key) && !yield(key) {
					return
				}
			}
		}
	}
}

// keySteps returns the steps of an operation on one key.
func keySteps(op *operation, key string) (all []keyStep) {
	for i, s := range op.applied {
		switch {
		case s.Key != key && !(s.Prefix && s.Verb == Delete && strings.HasPrefix(key, s.Key)):
		case s.Verb == Put:
			all = append(all, keyStep{write: true, value: s.Value})
		case s.Verb == Delete:
			all = append(all, keyStep{write: true, value: absent})
		case !s.Prefix && op.outcome == acknowledged:
			all = append(all, keyStep{value: op.response.results[i].value()})
		}
	}
	return all
}

// checkKey checks the operations on one key. It cuts them into stretches where
// an operation is alone: the next stretch begins with the value that it left.
func (c *checker) checkKey(key string, all []*operation) porcupine.CheckResult {
	slices.SortFunc(all, func(a, b *operation) int { return cmp.Compare(a.call, b.call) })
	value := absent
	if kv := c.before.get(key); kv != nil {
		value = string(kv.Value)
	}
	stretch := []porcupine.Operation{{Input: []keyStep{{write: true, value: value}}, Call: -1, Return: -1}}
	busy := time.Duration(-1) // until when an earlier operation may have taken effect
	for i, op := range all {
		steps, back := keySteps(op, key), c.tookEffect(op)
		if len(steps) == 0 {
			continue
		}
		stretch = append(stretch, porcupine.Operation{Input: steps, Call: int64(op.call), Return: int64(back)})
		alone := op.call > busy && i+1 < len(all) && all[i+1].call > back
		busy = max(busy, back)
		if !alone || len(stretch) < stretchLength {
			continue
		}
		if result := porcupine.CheckOperationsTimeout(register, stretch, porcupineTimeout); result != porcupine.Ok {
			return result
		}
		value = steps[len(steps)-1].value
		stretch = []porcupine.Operation{{Input: []keyStep{{write: true, value: value}}, Call: int64(op.call), Return: int64(back)}}
	}
	return porcupine.CheckOperationsTimeout(register, stretch, porcupineTimeout)
}

// tookEffect returns the time by which an applied operation had taken effect.
// With an unknown outcome, that is when a client first knew its revision.
func (c *checker) tookEffect(op *operation) time.Duration {
	if op.outcome == acknowledged {
		return op.back
	}
	return c.history.revisions.firstSeen(op.revision)
}
