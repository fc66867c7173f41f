package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"sync/atomic"
)

const (
	// roomSize is the number of messages in each room. There is a room for every 10,000 records.
	roomSize = 1000
	newest   = 20
)

// timelines are chat rooms whose messages are stored together, in order.
type timelines interface {
	post(room, number int64, text string) error
	// readNewest returns how many of the room's newest messages it has read.
	readNewest(room int64) (int, error)
}

func roomCount() int64 { return max(*keys/10/roomSize, 1) }

// poster fills the rooms in turn.
func poster(db timelines) senderFactory {
	var posted atomic.Int64
	text := strings.Repeat("m", valueSize)
	return func(ctx context.Context) func() error {
		return func() error {
			number := posted.Add(1) - 1
			return retry(ctx, func() error { return db.post(number%roomCount(), number/roomCount(), text) })
		}
	}
}

func newestReader(db timelines) senderFactory {
	return func(ctx context.Context) func() error {
		return func() error {
			room := rand.Int63n(roomCount())
			return retry(ctx, func() error {
				count, err := db.readNewest(room)
				if err == nil && count != newest {
					return fmt.Errorf("%w: room %d has %d messages", errWrongResult, room, count)
				}
				return err
			})
		}
	}
}

type quorateTimelines struct{ *balancer }

func (nodes quorate) openTimelines() (timelines, error) {
	return quorateTimelines{newBalancer(nodes)}, nil
}

func (db quorateTimelines) post(room, number int64, text string) error {
	return db.send(func(node string) error {
		_, _, err := call("PUT", fmt.Sprintf("%s/v1/kv/timelines/%d/%09d", node, room, number), text)
		return err
	})
}

func (db quorateTimelines) readNewest(room int64) (int, error) {
	return readPage(db.balancer, "timelines", fmt.Sprintf("prefix=%d/&reverse=true&limit=%d", room, newest))
}

type cassandraTimelines cassandraRecords

func (nodes cassandra) openTimelines() (timelines, error) {
	session, err := connect(nodes...)
	return cassandraTimelines{session}, err
}

func (db cassandraTimelines) post(room, number int64, text string) error {
	return db.Query(`INSERT INTO bench.timelines (room, number, text) VALUES (?, ?, ?)`, room, number, text).Exec()
}

func (db cassandraTimelines) readNewest(room int64) (int, error) {
	return readRows(db.Query(`SELECT number, text FROM bench.timelines WHERE room = ? ORDER BY number DESC LIMIT ?`, room, newest))
}
