// Command quorate-generator sends the same load to Cassandra, etcd or Quorate, for `scripts/bench sustained` and `queries`.
//
// At the end it prints one line per request: the start and the latency in microseconds,
// and the number of failed attempts.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	valueSize       = 100
	retryDelay      = 50 * time.Millisecond
	requestDeadline = 120 * time.Second
)

var (
	systemName   = flag.String("system", "", "cassandra, etcd or quorate")
	addresses    = flag.String("nodes", "", "the CQL, gRPC or HTTP address of each node, separated by commas")
	workloadName = flag.String("workload", "", "prepare, load, insert, update, post, newest, order or indexed")
	keys         = flag.Int64("keys", 1000, "the number of records")
	clients      = flag.Int("clients", 64, "the most requests in flight")
	duration     = flag.Duration("time", time.Second, "how long to send requests; a load also ends at its last key")
	rate         = flag.Int64("rate", 0, "requests per second, or 0 for a closed loop")
)

// errWrongResult marks a response that no retry can make right.
var errWrongResult = errors.New("wrong result")

type sample struct {
	start, latency time.Duration
	errors         int
}

// A client has one request in flight.
type client struct {
	id      int
	errors  int
	samples []sample
}

type clientKey struct{}

var logFirstError sync.Once

// retry repeats an attempt until it succeeds, and counts the failures for the client in ctx.
func retry(ctx context.Context, attempt func() error) error {
	for started := time.Now(); ; time.Sleep(retryDelay) {
		err := attempt()
		if err == nil || errors.Is(err, errWrongResult) || time.Since(started) > requestDeadline {
			return err
		}
		ctx.Value(clientKey{}).(*client).errors++
		logFirstError.Do(func() { log.Printf("retrying after an error: %v", err) })
	}
}

// run sends requests until the workload ends. At a fixed rate, latency counts from the time when a request was due.
func (c *client) run(send func() error, started time.Time, sent *atomic.Int64) {
	size, isLoad := map[string]int64{"load": *keys, "post": roomCount() * roomSize, "order": orderCount()}[*workloadName]
	for {
		number, due := sent.Add(1)-1, time.Since(started)
		if *rate > 0 {
			due = time.Duration(number) * time.Second / time.Duration(*rate)
		}
		if due >= *duration || isLoad && number >= size {
			return
		}
		if *workloadName == "load" && number > 0 && number%100_000 == 0 {
			log.Printf("%s: loaded %d keys in %.0f s", *systemName, number, due.Seconds())
		}
		time.Sleep(due - time.Since(started))
		c.errors = 0
		check(send())
		c.samples = append(c.samples, sample{due, time.Since(started) - due, c.errors})
	}
}

func check(err error) {
	if err != nil {
		log.Fatalf("%s: %v", *systemName, err)
	}
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	// The clients share the servers' cores, so they trade memory for CPU.
	debug.SetGCPercent(1000)
	output := bufio.NewWriter(os.Stdout)

	nodes := strings.Split(*addresses, ",")
	system, found := map[string]system{"cassandra": cassandra(nodes), "etcd": etcd(nodes), "quorate": quorate(nodes)}[*systemName]
	if !found {
		log.Fatal("-system must be cassandra, etcd or quorate")
	}
	if *workloadName == "prepare" {
		check(system.prepare())
		return
	}
	newSender, err := openWorkload(system)
	check(err)

	var running sync.WaitGroup
	var sent atomic.Int64
	all, started := make([]client, *clients), time.Now()
	for id := range all {
		c := &all[id]
		c.id = id
		send := newSender(context.WithValue(context.Background(), clientKey{}, c))
		running.Add(1)
		go func() {
			defer running.Done()
			c.run(send, started, &sent)
		}()
	}
	running.Wait()
	for _, c := range all {
		for _, s := range c.samples {
			fmt.Fprintln(output, s.start.Microseconds(), s.latency.Microseconds(), s.errors)
		}
	}
	check(output.Flush())
}
