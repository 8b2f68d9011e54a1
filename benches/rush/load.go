// The load of compare/client_rush.py for the Go client. It prints how many gets were answered in time.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvstore.example/kvstore"
)

func main() {
	var keys, rate, deadlineMs, warmupS, seconds int
	_, err := fmt.Sscan(strings.Join(os.Args[2:], " "), &keys, &rate, &deadlineMs, &warmupS, &seconds)
	if err != nil {
		log.Fatal(err)
	}
	kv, err := kvstore.New(kvstore.Config{Nodes: os.Args[1:2]})
	if err != nil {
		log.Fatal(err)
	}
	var answered atomic.Int64
	var calls sync.WaitGroup
	startedAt := time.Now()
	for number := range rate * (warmupS + seconds) {
		time.Sleep(time.Until(startedAt.Add(time.Duration(number) * time.Second / time.Duration(rate))))
		calls.Add(1)
		go func() {
			defer calls.Done()
			ctx, cancel := context.WithTimeout(context.Background(), time.Duration(deadlineMs)*time.Millisecond)
			defer cancel()
			_, err := kv.Get(ctx, fmt.Sprint("k", rand.N(keys)))
			if err != nil && !errors.Is(err, kvstore.ErrUnavailable) {
				log.Fatal(err)
			}
			if err == nil && number >= rate*warmupS {
				answered.Add(1)
			}
		}()
	}
	calls.Wait()
	fmt.Println(answered.Load())
}
