// Checks a history of tests/cluster/history_load with Porcupine. Each key is a register. A read may
// miss only after a delete, once the value's TTL may have ended, or once evictions have begun.
//
//	linearizable [-evicting-from NS] FILE
//
// Prints the keys whose history is not linearizable. Exit codes: 0 none, 1 some, 2 no verdict.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// The load's TTL is 2 s, and expiry times are whole seconds.
const shortestLife = int64(time.Second)

type register struct {
	value     int64 // 0: absent
	safeUntil int64 // it cannot expire before this time
}

type request struct {
	write bool
	register
	end int64
}

func model(evictingFrom int64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return register{} },
		Step: func(state, input, _ any) (bool, any) {
			now, r := state.(register), input.(request)
			if r.write {
				return true, r.register
			}
			// Eviction is local, so another replica may serve the same value after a miss.
			mayMiss := r.end >= min(now.safeUntil, evictingFrom)
			return r.value == now.value || (r.value == 0 && mayMiss), now
		},
	}
}

func parse(path string) (map[int][]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	keys := map[int][]porcupine.Operation{}
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		var kind string
		var key, code int
		var start int64
		r := request{register: register{safeUntil: math.MaxInt64}}
		if _, err := fmt.Sscan(lines.Text(), &kind, &key, &r.value, &start, &r.end, &code); err != nil {
			return nil, fmt.Errorf("%q: %w", lines.Text(), err)
		}
		r.write = kind == "put" || kind == "ttl" || kind == "delete"
		if kind == "ttl" {
			r.safeUntil = start + shortestLife
		}
		if code != 0 {
			r.end = math.MaxInt64 // a failed write may take effect at any later time
		}
		if code == 0 || r.write {
			keys[key] = append(keys[key], porcupine.Operation{Input: r, Call: start, Return: r.end})
		}
	}
	return keys, lines.Err()
}

// Each write without an end doubles the search. A failed put that nobody read and that cannot expire is
// left out, as if it had never taken effect.
func withoutUnreadFailures(ops []porcupine.Operation) []porcupine.Operation {
	read := map[int64]bool{0: true}
	for _, op := range ops {
		if r := op.Input.(request); !r.write {
			read[r.value] = true
		}
	}
	var kept []porcupine.Operation
	for _, op := range ops {
		r := op.Input.(request)
		if r.end != math.MaxInt64 || read[r.value] || r.safeUntil != math.MaxInt64 {
			kept = append(kept, op)
		}
	}
	return kept
}

func main() {
	evictingFrom := flag.Int64("evicting-from", math.MaxInt64, "the time from which values may be evicted")
	flag.Parse()
	keys, err := parse(flag.Arg(0))
	if err != nil || len(keys) == 0 {
		fmt.Println("no history:", err)
		os.Exit(2)
	}
	code := 0
	for key, ops := range keys {
		switch porcupine.CheckOperationsTimeout(model(*evictingFrom), withoutUnreadFailures(ops), 5*time.Minute) {
		case porcupine.Illegal:
			fmt.Println("not linearizable: key", key)
			code = 1
		case porcupine.Unknown:
			fmt.Println("timed out on key", key)
			os.Exit(2)
		}
	}
	os.Exit(code)
}
