// Checks a history of Redis commands on one key with Porcupine. It comes as JSON on standard input,
// from tests/e2e/test_resp_model.py. Exit codes: 0 linearizable, 1 not, 2 no verdict.
package main

import (
	"encoding/json"
	"os"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"
)

const null, never = "None", "-1"

// The commands of one call take effect at one instant.
type call struct {
	Start, End int64
	Commands   [][]string
	Replies    []string
}

type key struct{ value, expiry string }

var absent = key{null, never}

// Returns the key after the command, and the reply.
func apply(k key, command []string) (key, string) {
	var args [3]string
	copy(args[:], command[2:])
	count := func(holds bool, after key) (key, string) {
		if holds && k != absent {
			return after, "1"
		}
		return k, "0"
	}
	switch command[0] {
	case "GET":
		return k, k.value
	case "GETSET":
		return key{args[0], never}, k.value
	case "GETDEL":
		return absent, k.value
	case "DEL":
		return count(true, absent)
	case "DELIFEQ":
		return count(k.value == args[0], absent)
	case "PERSIST":
		return count(k.expiry != never, key{k.value, never})
	case "PEXPIREAT":
		return count(args[1] != "NX" || k.expiry == never, key{k.value, args[0]})
	case "PEXPIRETIME":
		if k == absent {
			return k, "-2"
		}
		return k, k.expiry
	case "INCR":
		number, _ := strconv.Atoi(k.value) // 0 for an absent key
		k.value = strconv.Itoa(number + 1)
		return k, k.value
	case "SET":
		if (args[1] == "NX" && k != absent) || (args[1] == "IFEQ" && (k == absent || k.value != args[2])) {
			return k, null
		}
		if args[1] == "KEEPTTL" {
			return key{args[0], k.expiry}, "OK"
		}
		return key{args[0], never}, "OK"
	}
	panic(command[0])
}

func step(state, input, _ any) (bool, any) {
	k, c := state.(key), input.(call)
	for i, command := range c.Commands {
		var reply string
		if k, reply = apply(k, command); reply != c.Replies[i] {
			return false, state
		}
	}
	return true, k
}

func main() {
	var calls []call
	if err := json.NewDecoder(os.Stdin).Decode(&calls); err != nil || len(calls) == 0 {
		panic("no history")
	}
	var ops []porcupine.Operation
	for _, c := range calls {
		ops = append(ops, porcupine.Operation{Input: c, Call: c.Start, Return: c.End})
	}
	model := porcupine.Model{Init: func() any { return absent }, Step: step}
	switch porcupine.CheckOperationsTimeout(model, ops, 5*time.Minute) {
	case porcupine.Illegal:
		os.Exit(1)
	case porcupine.Unknown:
		os.Exit(2)
	}
}
