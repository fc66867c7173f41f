package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/go-redis/redis/v9"
	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/redis"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// quorate is the Redis address of each node. Database 0 has the records, and database 1 the counters.
type quorate []string

// A balancer treats nodes as gocql does. It uses them in turn, and skips those that refuse connections.
type balancer[T any] struct {
	nodes  []T
	isDown []atomic.Bool
	turn   atomic.Uint32
}

func newBalancer[T any](nodes []T) *balancer[T] {
	return &balancer[T]{nodes: nodes, isDown: make([]atomic.Bool, len(nodes))}
}

func (b *balancer[T]) send(request func(T) error) error {
	first := int(b.turn.Add(1))
	for offset := range b.nodes {
		index := (first + offset) % len(b.nodes)
		if b.isDown[index].Load() {
			continue
		}
		if err := request(b.nodes[index]); !errors.Is(err, syscall.ECONNREFUSED) {
			return err
		}
		b.isDown[index].Store(true)
	}
	return errors.New("every node is down")
}

var httpClient = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1000}, Timeout: requestDeadline}

// call sends an HTTP request, with an optional header as name and value. It returns the response's headers and body.
func call(method, url, body string, header ...string) (http.Header, string, error) {
	request, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	if len(header) > 0 {
		request.Header.Set(header[0], header[1])
	}
	response, err := httpClient.Do(request)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch status := response.StatusCode; {
	case status == 429 || status >= 500:
		return nil, "", fmt.Errorf("HTTP %d %s", status, text)
	case status >= 300:
		return nil, "", fmt.Errorf("%w: HTTP %d %s", errWrongResult, status, text)
	}
	return response.Header, string(text), err
}

// readPage decodes one page of a listing with values, and returns its number of keys.
func readPage(nodes *balancer[string], bucket, query string) (int, error) {
	var page struct {
		Keys []struct {
			Values []struct {
				Value string `json:"value"`
			}
		}
	}
	err := nodes.send(func(node string) error {
		_, body, err := call("GET", node+"/v1/buckets/"+bucket+"/keys?values=true&compact=true&"+query, "")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(body), &page)
	})
	return len(page.Keys), err
}

func (quorate) prepare() error {
	for index, node := range strings.Split(*httpNodes, ",") {
		for bucket, mode := range map[string]string{"redis0": "lww", "redis1": "counter", "registers": "linearizable", "timelines": "lww", "orders": "lww"} {
			url := node + "/v1/buckets/" + bucket
			_, settings, err := call("GET", url, "")
			if err == nil && !strings.Contains(settings, `"`+mode+`"`) {
				if index > 0 {
					return fmt.Errorf("%s does not know the bucket %s", node, bucket)
				}
				grouping := map[string]string{"timelines": `,"group_by":"/"`}[bucket]
				_, _, err = call("PUT", url, `{"mode":"`+mode+`"`+grouping+`}`)
			}
			if err != nil {
				return err
			}
		}
		for _, bucket := range []string{"redis0", "registers"} {
			if _, _, err := call("PUT", node+"/v1/kv/"+bucket+"/ready?w=all", "yes"); err != nil {
				return err
			}
		}
	}
	return nil
}

// fieldLength allows for the Redis driver, which stores {"field0":"BASE64"}. The result has 101 bytes.
func (quorate) fieldLength() int { return 66 }

func (nodes quorate) openRecords(settings *properties.Properties) (ycsb.DB, error) {
	settings.MustSet("redis.datatype", "string")
	// These match go-ycsb's Cassandra driver. The default is three hidden retries.
	settings.MustSet("redis.max_retries", "-1")
	settings.MustSet("redis.read_timeout", "30s")
	settings.MustSet("redis.min_idle_conns", "0")
	var drivers []ycsb.DB
	for _, node := range nodes {
		settings.MustSet("redis.addr", node)
		driver, err := ycsb.GetDBCreator("redis").Create(settings)
		if err != nil {
			return nil, err
		}
		drivers = append(drivers, driver)
	}
	return quorateRecords{drivers[0], newBalancer(drivers)}, nil
}

type quorateRecords struct {
	ycsb.DB
	*balancer[ycsb.DB]
}

func (db quorateRecords) Read(ctx context.Context, table, key string, fields []string) (found record, err error) {
	err = db.send(func(node ycsb.DB) (err error) {
		found, err = node.Read(ctx, table, key, fields)
		return err
	})
	if err == redis.Nil {
		return nil, nil
	}
	return found, err
}

func (db quorateRecords) Update(ctx context.Context, table, key string, values record) error {
	return db.send(func(node ycsb.DB) error { return node.Update(ctx, table, key, values) })
}

func (db quorateRecords) Insert(ctx context.Context, table, key string, values record) error {
	return db.send(func(node ycsb.DB) error { return node.Insert(ctx, table, key, values) })
}

func (nodes quorate) openAtomics() (atomics, error) {
	var counters []*redis.Client
	for _, node := range nodes {
		counters = append(counters, redis.NewClient(&redis.Options{Addr: node, DB: 1, MaxRetries: -1, PoolSize: *clients}))
	}
	return quorateAtomics{newBalancer(counters), newBalancer(strings.Split(*httpNodes, ","))}, nil
}

type quorateAtomics struct {
	counters  *balancer[*redis.Client]
	registers *balancer[string]
}

func (db quorateAtomics) increment(ctx context.Context, key string) error {
	return db.counters.send(func(node *redis.Client) error { return node.Incr(ctx, key).Err() })
}

// compareAndSet uses HTTP, because Redis 7 has no single command for it.
func (db quorateAtomics) compareAndSet(key, expected, value string) (version string, err error) {
	condition := []string{"If-Match", `"` + expected + `"`}
	if expected == "" {
		condition = []string{"If-None-Match", "*"}
	}
	err = db.registers.send(func(node string) error {
		header, _, err := call("PUT", node+"/v1/kv/registers/"+key, value, condition...)
		if version = header.Get("Quorate-Version"); err == nil && version == "" {
			return fmt.Errorf("%w: %s has no version", errWrongResult, key)
		}
		return err
	})
	return version, err
}
