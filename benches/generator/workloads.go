package main

import (
	"context"
	"fmt"
	"math/rand"
)

// A system is a cluster of Cassandra, etcd or Quorate.
type system interface {
	// prepare creates the schema, and fails unless every node can write.
	prepare() error
	openRecords() (records, error)
}

// A queryable system also has range reads and secondary indexes.
type queryable interface {
	openTimelines() (timelines, error)
	openOrders() (orders, error)
}

// A senderFactory returns the function that sends the next request of the client in ctx.
type senderFactory func(ctx context.Context) func() error

func openWorkload(system system) (senderFactory, error) {
	switch *workloadName {
	case "load":
		db, err := system.openRecords()
		return inserter(db, 0), err
	case "insert":
		db, err := system.openRecords()
		return inserter(db, *keys+rand.Int63n(1<<62)), err
	case "update":
		db, err := system.openRecords()
		return updater(db), err
	}

	if system, found := system.(queryable); found {
		if start, found := map[string]func(timelines) senderFactory{"post": poster, "newest": newestReader}[*workloadName]; found {
			db, err := system.openTimelines()
			return start(db), err
		}
		if start, found := map[string]func(orders) senderFactory{"order": orderPlacer, "indexed": orderReader}[*workloadName]; found {
			db, err := system.openOrders()
			return start(db), err
		}
	}
	return nil, fmt.Errorf("there is no workload %q", *workloadName)
}
