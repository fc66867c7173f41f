package main

import (
	"context"
	"fmt"
	"math/rand"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// keysPerClient is the number of keys that one client increments or compares and sets, in turn.
const keysPerClient = 16

// A system is a cluster of Cassandra or Quorate.
type system interface {
	// prepare creates the schema, and fails unless every node can write to all replicas.
	prepare() error
	// fieldLength is the length of the field that makes a stored value of about valueSize bytes.
	fieldLength() int
	openRecords(*properties.Properties) (ycsb.DB, error)
	openAtomics() (atomics, error)
	openTimelines() (timelines, error)
	openOrders() (orders, error)
}

// atomics are the requests that go-ycsb lacks.
type atomics interface {
	increment(ctx context.Context, key string) error
	// compareAndSet replaces the expected version, or creates the key if that is empty. It returns the new version.
	compareAndSet(key, expected, value string) (string, error)
}

// A senderFactory returns the function that sends the next request of the client in ctx.
type senderFactory func(ctx context.Context) func() error

func openWorkload(system system) (senderFactory, error) {
	if updateShare, found := map[string]float64{"load": 1, "a": 0.5, "b": 0.05, "c": 0}[*workloadName]; found {
		return openCore(system, updateShare)
	}
	if start, found := map[string]func(timelines) senderFactory{"post": poster, "newest": newestReader}[*workloadName]; found {
		db, err := system.openTimelines()
		return start(db), err
	}
	if start, found := map[string]func(orders) senderFactory{"order": orderPlacer, "indexed": orderReader}[*workloadName]; found {
		db, err := system.openOrders()
		return start(db), err
	}
	newSender := map[string]func(context.Context, atomics) func() error{"cas": swapper, "counter": counter}[*workloadName]
	if newSender == nil {
		return nil, fmt.Errorf("unknown workload %q", *workloadName)
	}
	db, err := system.openAtomics()
	return func(ctx context.Context) func() error { return newSender(ctx, db) }, err
}

func openCore(system system, updateShare float64) (senderFactory, error) {
	settings := properties.LoadMap(map[string]string{
		"threadcount": fmt.Sprint(*clients),
		"recordcount": fmt.Sprint(*keys),
		// With more fields, the Redis driver would read a record to update it.
		"fieldcount":          "1",
		"fieldlength":         fmt.Sprint(system.fieldLength()),
		"requestdistribution": "zipfian",
		"readproportion":      fmt.Sprint(1 - updateShare),
		"updateproportion":    fmt.Sprint(updateShare),
	})
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	if err != nil {
		return nil, err
	}
	db, err := system.openRecords(settings)
	next, records := workload.DoTransaction, checked{db, system.fieldLength()}
	if *workloadName == "load" {
		next = workload.DoInsert
	}
	return func(ctx context.Context) func() error {
		ctx = workload.InitThread(ctx, 0, *clients)
		return func() error { return next(ctx, records) }
	}, err
}

// checked retries failed requests and rejects a read without the value, which the Cassandra driver reports as a success.
type checked struct {
	ycsb.DB
	fieldLength int
}

type record = map[string][]byte

func (db checked) Read(ctx context.Context, table, key string, fields []string) (found record, err error) {
	err = retry(ctx, func() (err error) {
		found, err = db.DB.Read(ctx, table, key, fields)
		if length := len(found[fields[0]]); err == nil && length != db.fieldLength {
			return fmt.Errorf("%w: %s has %d bytes", errWrongResult, key, length)
		}
		return err
	})
	return found, err
}

func (db checked) Update(ctx context.Context, table, key string, values record) error {
	return retry(ctx, func() error { return db.DB.Update(ctx, table, key, values) })
}

func (db checked) Insert(ctx context.Context, table, key string, values record) error {
	return retry(ctx, func() error { return db.DB.Insert(ctx, table, key, values) })
}

func counter(ctx context.Context, db atomics) func() error {
	id, turn := ctx.Value(clientKey{}).(*client).id, 0
	return func() error {
		turn++
		key := fmt.Sprint("counter", id*keysPerClient+turn%keysPerClient)
		return retry(ctx, func() error { return db.increment(ctx, key) })
	}
}

// swapper compares and sets keys that no other client uses. After an unknown outcome it replaces the key with a new one.
func swapper(ctx context.Context, db atomics) func() error {
	var slots [keysPerClient]struct{ key, version string }
	turn := 0
	return func() error {
		turn++
		slot := &slots[turn%keysPerClient]
		return retry(ctx, func() (err error) {
			if slot.version == "" {
				slot.key = fmt.Sprintf("cas%016x", rand.Uint64())
			}
			slot.version, err = db.compareAndSet(slot.key, slot.version, fmt.Sprintf("%0*d", valueSize, turn))
			return err
		})
	}
}
