package main

import (
	"fmt"

	"github.com/gocql/gocql"
)

// cassandra is the CQL address of each node. gocql prepares every statement, sends requests to the nodes in turn, skips
// nodes to which it has no connection, and does not retry.
type cassandra []string

var schema = []string{
	`CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}`,
	// A read of a small row decompresses a whole chunk, which has 16 KiB by default.
	`CREATE TABLE IF NOT EXISTS bench.records (key varchar PRIMARY KEY, value blob)
	 WITH compression = {'class': 'LZ4Compressor', 'chunk_length_in_kb': 4}`,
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
	config.Consistency = gocql.Quorum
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
		statements := []string{`INSERT INTO bench.records (key, value) VALUES ('ready', 0x01)`}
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

type cassandraRecords struct{ *gocql.Session }

func (nodes cassandra) openRecords() (records, error) {
	session, err := connect(nodes...)
	return cassandraRecords{session}, err
}

func (db cassandraRecords) get(key string) (value []byte, _ string, err error) {
	err = db.Query(`SELECT value FROM bench.records WHERE key = ?`, key).Scan(&value)
	if err == gocql.ErrNotFound {
		err = nil
	}
	return value, "", err
}

func (db cassandraRecords) put(key string, value []byte, _, _ string) error {
	return db.Query(`UPDATE bench.records SET value = ? WHERE key = ?`, value, key).Exec()
}
