package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"sync/atomic"
)

const ordersPerCustomer = 20

// orders are spread over the ring by their numbers, and have a secondary index on their customer.
type orders interface {
	place(number, customer int64, text string) error
	// readOrdersOf returns how many of the customer's orders it has read.
	readOrdersOf(customer int64) (int, error)
}

// orderCount is a tenth of the number of records.
func orderCount() int64 { return customerCount() * ordersPerCustomer }

func customerCount() int64 { return max(*keys/10/ordersPerCustomer, 1) }

func orderPlacer(db orders) senderFactory {
	var placed atomic.Int64
	text := strings.Repeat("o", valueSize)
	return func(ctx context.Context) func() error {
		return func() error {
			number := placed.Add(1) - 1
			return retry(ctx, func() error { return db.place(number, number%customerCount(), text) })
		}
	}
}

func orderReader(db orders) senderFactory {
	return func(ctx context.Context) func() error {
		return func() error {
			customer := rand.Int63n(customerCount())
			return retry(ctx, func() error {
				count, err := db.readOrdersOf(customer)
				if err == nil && count != ordersPerCustomer {
					return fmt.Errorf("%w: customer %d has %d orders", errWrongResult, customer, count)
				}
				return err
			})
		}
	}
}

type quorateOrders struct{ *balancer }

func (nodes quorate) openOrders() (orders, error) {
	_, _, err := call("PUT", nodes[0]+"/v1/buckets/orders/indexes/by-customer", `{"fields":["/customer"]}`)
	return quorateOrders{newBalancer(nodes)}, err
}

func (db quorateOrders) place(number, customer int64, text string) error {
	return db.send(func(node string) error {
		order := fmt.Sprintf(`{"customer":%d,"text":%q}`, customer, text)
		_, _, err := call("PUT", fmt.Sprintf("%s/v1/kv/orders/%d", node, number), order)
		return err
	})
}

func (db quorateOrders) readOrdersOf(customer int64) (int, error) {
	return readPage(db.balancer, "orders", fmt.Sprintf("index=by-customer&eq=%d&limit=%d", customer, ordersPerCustomer))
}

type cassandraOrders cassandraRecords

func (nodes cassandra) openOrders() (orders, error) {
	session, err := connect(nodes...)
	return cassandraOrders{session}, err
}

func (db cassandraOrders) place(number, customer int64, text string) error {
	return db.Query(`INSERT INTO bench.orders (number, customer, text) VALUES (?, ?, ?)`, number, customer, text).Exec()
}

func (db cassandraOrders) readOrdersOf(customer int64) (int, error) {
	return readRows(db.Query(`SELECT number, text FROM bench.orders WHERE customer = ? LIMIT ?`, customer, ordersPerCustomer))
}
