package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// etcd is the gRPC address of each node. Its official client sends requests to the nodes in turn, and reads linearizably.
type etcd []string

type etcdRecords struct{ *clientv3.Client }

func (nodes etcd) openRecords() (records, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: nodes, Logger: zap.NewNop()})
	return etcdRecords{client}, err
}

func (nodes etcd) prepare() error {
	for _, node := range nodes {
		db, err := etcd{node}.openRecords()
		if err != nil {
			return err
		}
		if err := db.put("ready", []byte("yes"), "", ""); err != nil {
			return err
		}
	}
	return nil
}

// etcdTimeout is longer than the server's own.
const etcdTimeout = 10 * time.Second

func (db etcdRecords) get(key string) ([]byte, string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), etcdTimeout)
	defer cancel()
	response, err := db.Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, "", err
	}
	return response.Kvs[0].Value, "", nil
}

func (db etcdRecords) put(key string, value []byte, _, _ string) error {
	ctx, cancel := context.WithTimeout(context.Background(), etcdTimeout)
	defer cancel()
	_, err := db.Put(ctx, key, string(value))
	return err
}
