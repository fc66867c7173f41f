package main

import (
	"context"
	crand "crypto/rand"
	"fmt"
	"math/rand"
	"sync/atomic"
)

const recordSize = 1024

// records are values of random bytes, which do not compress.
type records interface {
	// get returns a value, and the version that a put needs to replace it, if the system has such versions.
	get(key string) (value []byte, version string, err error)
	// put writes a value. Its attempts have the same requestID.
	put(key string, value []byte, version, requestID string) error
}

// recordKey scatters the keys without collisions, because its multiplier is odd.
func recordKey(number int64) string {
	return fmt.Sprintf("user%016x", uint64(number)*0x9e3779b97f4a7c15)
}

var randomBytes = func() []byte {
	bytes := make([]byte, 16<<20)
	crand.Read(bytes)
	return bytes
}()

func putRecord(ctx context.Context, db records, key, version string) error {
	value := randomBytes[rand.Intn(len(randomBytes)-recordSize):][:recordSize]
	requestID := fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
	return retry(ctx, func() error { return db.put(key, value, version, requestID) })
}

// inserter writes new records, whose numbers count up from first.
func inserter(db records, first int64) senderFactory {
	var inserted atomic.Int64
	return func(ctx context.Context) func() error {
		return func() error { return putRecord(ctx, db, recordKey(first+inserted.Add(1)-1), "") }
	}
}

// updater reads a random record, and replaces it with its next request. No two clients share a record.
func updater(db records) senderFactory {
	return func(ctx context.Context) func() error {
		id, count := int64(ctx.Value(clientKey{}).(*client).id), int64(*clients)
		var key, version string
		isRead := false
		return func() error {
			if isRead = !isRead; !isRead {
				return putRecord(ctx, db, key, version)
			}

			key = recordKey(rand.Int63n(*keys/count)*count + id)
			return retry(ctx, func() (err error) {
				var value []byte
				if value, version, err = db.get(key); err == nil && len(value) != recordSize {
					return fmt.Errorf("%w: %s has %d bytes", errWrongResult, key, len(value))
				}
				return err
			})
		}
	}
}
