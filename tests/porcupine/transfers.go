package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"slices"

	"github.com/anishathalye/porcupine"
)

type transfer struct {
	From, To int
	Amount   int64
}

// transferCall is a line from tests/cluster/redis_listener/transfers.rs.
type transferCall struct {
	Client, Group int
	// Transfer is nil for a read of all accounts.
	Transfer   *transfer
	Start, End int64
	// Balances is nil if the outcome is unknown.
	Balances []int64
}

// accounts is a single copy of one group of keys.
type accounts [8]int64

var transferModel = porcupine.Model{
	Init: func() any { return accounts{} },
	Step: func(state, in, out any) (bool, any) {
		next, moved, returned := state.(accounts), in.(*transfer), out.([]int64)
		if moved == nil {
			return slices.Equal(returned, next[:]), next
		}
		next[moved.From] -= moved.Amount
		next[moved.To] += moved.Amount
		return returned == nil || slices.Equal(returned, []int64{next[moved.From], next[moved.To]}), next
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v: %+v", in, out) },
}

// loadTransfers returns the calls on each group of keys, and the number of calls of each kind.
func loadTransfers(path string) (map[string][]porcupine.Operation, map[string]int) {
	file, err := os.Open(path)
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()
	groups, counts := map[string][]porcupine.Operation{}, map[string]int{}
	for decoder := json.NewDecoder(file); decoder.More(); {
		var next transferCall
		if err := decoder.Decode(&next); err != nil {
			log.Fatalf("%s: %v", path, err)
		}
		kind := "transfer"
		if next.Transfer == nil {
			kind = "read"
		} else if next.Balances == nil {
			kind, next.End = "unknown", math.MaxInt64
		}
		counts[kind]++
		group := fmt.Sprintf("%d:*", next.Group)
		groups[group] = append(groups[group], porcupine.Operation{
			ClientId: next.Client, Input: next.Transfer, Output: next.Balances, Call: next.Start, Return: next.End,
		})
	}
	return groups, counts
}
