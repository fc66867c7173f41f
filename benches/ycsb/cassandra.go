package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/gocql/gocql"
	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/cassandra"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// cassandra is the CQL address of each node. gocql prepares every statement, sends requests to the nodes in turn, skips
// nodes to which it has no connection, and does not retry.
type cassandra []string

var schema = []string{
	`CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}`,
	// A read of a small row decompresses a whole chunk, which has 16 KiB by default.
	`CREATE TABLE IF NOT EXISTS bench.usertable (ycsb_key varchar PRIMARY KEY, field0 varchar)
	 WITH compression = {'class': 'LZ4Compressor', 'chunk_length_in_kb': 4}`,
	`CREATE TABLE IF NOT EXISTS bench.registers (key varchar PRIMARY KEY, value varchar)`,
	`CREATE TABLE IF NOT EXISTS bench.counters (key varchar PRIMARY KEY, value counter)`,
	`CREATE TABLE IF NOT EXISTS bench.timelines (room bigint, number bigint, text varchar, PRIMARY KEY (room, number))
	 WITH CLUSTERING ORDER BY (number DESC) AND compression = {'class': 'LZ4Compressor', 'chunk_length_in_kb': 4}`,
	`CREATE TABLE IF NOT EXISTS bench.orders (number bigint PRIMARY KEY, customer bigint, text varchar)
	 WITH compression = {'class': 'LZ4Compressor', 'chunk_length_in_kb': 4}`,
	`CREATE INDEX IF NOT EXISTS by_customer ON bench.orders (customer) USING 'sai'`,
}

// readRows decodes the number and the text of each row, and returns how many there are.
func readRows(query *gocql.Query) (count int, err error) {
	rows := query.Iter()
	var number int64
	var text string
	for rows.Scan(&number, &text) {
		count++
	}
	return count, rows.Close()
}

// connect opens a session to the given nodes only.
func connect(nodes ...string) (*gocql.Session, error) {
	config := gocql.NewCluster(nodes...)
	config.Consistency, config.SerialConsistency = gocql.Quorum, gocql.Serial
	config.HostFilter = gocql.WhiteListHostFilter(nodes...)
	return config.CreateSession()
}

// prepare creates the schema once every node serves, because a node that is still starting may never receive it.
func (nodes cassandra) prepare() error {
	var sessions []*gocql.Session
	for _, node := range nodes {
		session, err := connect(node)
		if err != nil {
			return err
		}
		defer session.Close()
		var peers int
		if err := session.Query(`SELECT count(*) FROM system.peers_v2`).Consistency(gocql.One).Scan(&peers); err != nil {
			return err
		}
		if peers != len(nodes)-1 {
			return fmt.Errorf("%s knows %d other nodes", node, peers)
		}
		sessions = append(sessions, session)
	}
	for index, session := range sessions {
		statements := []string{`INSERT INTO bench.usertable (ycsb_key, field0) VALUES ('ready', 'yes')`}
		if index == 0 {
			statements = append(schema, statements...)
		}
		for _, statement := range statements {
			if err := session.Query(statement).Consistency(gocql.All).Exec(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (cassandra) fieldLength() int { return valueSize }

// openRecords opens go-ycsb's driver, which always uses QUORUM.
func (nodes cassandra) openRecords(settings *properties.Properties) (ycsb.DB, error) {
	settings.MustSet("cassandra.cluster", strings.Join(nodes, ","))
	settings.MustSet("cassandra.keyspace", "bench")
	return ycsb.GetDBCreator("cassandra").Create(settings)
}

func (nodes cassandra) openAtomics() (atomics, error) {
	session, err := connect(nodes...)
	return cassandraAtomics{session}, err
}

type cassandraAtomics struct{ *gocql.Session }

func (db cassandraAtomics) increment(_ context.Context, key string) error {
	return db.Query(`UPDATE bench.counters SET value = value + 1 WHERE key = ?`, key).Exec()
}

// compareAndSet uses the value as its version.
func (db cassandraAtomics) compareAndSet(key, expected, value string) (string, error) {
	query := db.Query(`UPDATE bench.registers SET value = ? WHERE key = ? IF value = ?`, value, key, expected)
	if expected == "" {
		query = db.Query(`INSERT INTO bench.registers (key, value) VALUES (?, ?) IF NOT EXISTS`, key, value)
	}
	applied, err := query.MapScanCAS(map[string]any{})
	if err != nil {
		return "", err
	}
	if !applied {
		return "", fmt.Errorf("%w: %s has changed", errWrongResult, key)
	}
	return value, nil
}
