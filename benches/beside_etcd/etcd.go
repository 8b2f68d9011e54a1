package main

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/clientv3"
	"google.golang.org/grpc"
)

// An etcdStore uses etcd's own client, whose reads are linearizable by default.
type etcdStore struct {
	kv clientv3.KV
}

// As in an application, all requests to a member share one gRPC connection.
var etcdStores = map[string]etcdStore{}

func dialEtcd(address string) (store, error) {
	if known, ok := etcdStores[address]; ok {
		return known, nil
	}
	connected, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{address},
		DialTimeout: timeout,
		DialOptions: []grpc.DialOption{grpc.WithBlock()},
	})
	if err != nil {
		return nil, err
	}
	etcdStores[address] = etcdStore{connected}
	return etcdStores[address], nil
}

func (s etcdStore) read(key string, rows int, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	response, err := s.kv.Get(context.Background(), key, options...)
	if err == nil && len(response.Kvs) != rows {
		err = fmt.Errorf("%s: found %d rows instead of %d", key, len(response.Kvs), rows)
	}
	return response, err
}

func (s etcdStore) get(key string) error {
	_, err := s.read(key, 1)
	return err
}

func (s etcdStore) put(key, value string) error {
	_, err := s.kv.Put(context.Background(), key, value)
	return err
}

func (s etcdStore) scan(first, last string) error {
	// The end of a range is excluded.
	_, err := s.read(first, scanRows, clientv3.WithRange(last+"\x00"))
	return err
}

func (s etcdStore) putBoth(first, second, value string) error {
	_, err := s.kv.Txn(context.Background()).Then(clientv3.OpPut(first, value), clientv3.OpPut(second, value)).Commit()
	return err
}

func (s etcdStore) compareAndSet(key, value string) (bool, error) {
	found, err := s.read(key, 1)
	if err != nil {
		return false, err
	}
	isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", found.Kvs[0].ModRevision)
	response, err := s.kv.Txn(context.Background()).If(isUnchanged).Then(clientv3.OpPut(key, value)).Commit()
	if err != nil {
		return false, err
	}
	return response.Succeeded, nil
}
