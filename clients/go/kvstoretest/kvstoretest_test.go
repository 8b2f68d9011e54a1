package kvstoretest

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"

	"kvstore.example/kvstore"
)

func TestEachNodeIsEmptyAndEndsWithItsTest(t *testing.T) {
	if os.Getenv("KVSTORE_BIN") == "" {
		t.Skip("skipped: KVSTORE_BIN is not set")
	}
	t.Setenv("CLIENT_TOKEN", "the token of the service")
	var addresses []string
	t.Run("two nodes", func(t *testing.T) {
		for _, node := range []*Node{Start(t), Start(t)} {
			addresses = append(addresses, node.Address)
			for _, want := range []error{nil, kvstore.ErrConditionFailed} {
				_, err := node.Client.Put(context.Background(), "seat", nil, kvstore.If(kvstore.Absent))
				if !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
			}
		}
	})
	for _, address := range addresses {
		if conn, err := net.Dial("tcp", address); err == nil {
			conn.Close()
			t.Errorf("%s still accepts connections", address)
		}
	}
}
