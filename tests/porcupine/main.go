// Command porcupine checks a history from tests/cluster/linearizable/histories.rs with the Porcupine checker.
// A history named transfers.jsonl has calls across keys; see transfers.go.
//
// Usage: porcupine accept|reject HISTORY
//
// It exits with status 0 only if the checker reaches that verdict. If it rejects a history that it should accept, it
// writes the first failing key's calls to HISTORY.html.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const timeoutPerKey = time.Minute

// Values are positive, so zero stands for an absent key.
type request struct {
	Op       string
	Value    int64
	Expected int64
}

type response struct {
	Value    int64
	Rejected bool
	// Version sorts as text. It is empty in an ordinary bucket.
	Version string
}

type call struct {
	Client     int
	Key        string
	Request    request
	Start, End int64
	// Response is nil if the outcome is unknown.
	Response *response
}

// register is a single copy of one key.
type register struct {
	value int64
	// version is the highest that a client has seen.
	version string
	// isVersionCurrent reports whether version belongs to value.
	isVersionCurrent bool
}

// apply returns whether the response is possible in this state, and the next state.
func (state register) apply(in request, out *response) (bool, register) {
	rejected := in.Op == "compare_and_set" && state.value != in.Expected
	changes := in.Op != "read" && !rejected
	if changes {
		if in.Op != "increment" {
			state.value = 0
		}
		state.value += in.Value
		state.isVersionCurrent = false
	}
	if out == nil {
		return true, state
	}
	returnsValue := in.Op == "read" || in.Op == "increment"
	if out.Rejected != rejected || returnsValue && out.Value != state.value {
		return false, state
	}
	if out.Version == "" || state.value == 0 && !changes {
		return true, state
	}
	if state.isVersionCurrent {
		return out.Version == state.version, state
	}
	return out.Version > state.version, register{state.value, out.Version, true}
}

var model = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, in, out any) (bool, any) {
		return state.(register).apply(in.(request), out.(*response))
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v: %+v", in, out) },
}

// load returns the calls on each key, and the number of calls of each kind.
func load(path string) (map[string][]porcupine.Operation, map[string]int) {
	file, err := os.Open(path)
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()
	keys, counts := map[string][]porcupine.Operation{}, map[string]int{}
	for decoder := json.NewDecoder(file); decoder.More(); {
		var next call
		if err := decoder.Decode(&next); err != nil {
			log.Fatalf("%s: %v", path, err)
		}
		kind := next.Request.Op
		if next.Response == nil {
			// The write may take effect at any later time. After the last call, that is the same as never.
			kind, next.End = "unknown", math.MaxInt64
		} else if next.Response.Rejected {
			kind = "rejected"
		}
		counts[kind]++
		keys[next.Key] = append(keys[next.Key], porcupine.Operation{
			ClientId: next.Client, Input: next.Request, Output: next.Response, Call: next.Start, Return: next.End,
		})
	}
	return keys, counts
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 || os.Args[1] != "accept" && os.Args[1] != "reject" {
		log.Fatal("usage: porcupine accept|reject HISTORY")
	}
	mustAccept, path := os.Args[1] == "accept", os.Args[2]
	model, load := model, load
	if filepath.Base(path) == "transfers.jsonl" {
		model, load = transferModel, loadTransfers
	}
	keys, counts := load(path)
	fmt.Printf("%s: %d keys, calls %v\n", path, len(keys), counts)
	if len(keys) == 0 {
		log.Fatal("the history is empty")
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		verdict, info := porcupine.CheckOperationsVerbose(model, keys[key], timeoutPerKey)
		switch {
		case verdict == porcupine.Illegal && mustAccept:
			if err := porcupine.VisualizePath(model, info, path+".html"); err != nil {
				log.Print(err)
			}
			log.Fatalf("key %s is not linearizable; see %s.html", key, path)
		case verdict == porcupine.Illegal:
			fmt.Printf("rejected as expected: key %s is not linearizable\n", key)
			return
		case verdict == porcupine.Unknown && mustAccept:
			log.Fatalf("the check of key %s did not finish within %v", key, timeoutPerKey)
		}
	}
	if !mustAccept {
		log.Fatal("the checker found no violation, but this history must have one")
	}
	fmt.Println("accepted: every key is linearizable")
}
