// The load of compare/beside_etcd.py. It gives kvstore and etcd the same work, and prints the result as JSON.
//
// It is built in GOPATH mode against Debian's sources of etcd's client, so it keeps to the language of Go 1.21.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	valueBytes = 100
	scanRows   = 100
	popularKey = "popular"
	timeout    = time.Minute
)

var (
	members     = flag.String("members", "", "host:port of each member, separated by commas")
	isEtcd      = flag.Bool("etcd", false, "whether the members are etcd's")
	consistency = flag.String("consistency", "quorum", "the level of kvstore's gets, puts and scans")
	workName    = flag.String("work", "get", "fill, get, put, scan, txn, cas or watch")
	keys        = flag.Int("keys", 20_000, "the number of keys")
	clients     = flag.Int("clients", 64, "the number of requests in flight")
	duration    = flag.Duration("duration", time.Second, "the length of the run")
)

// A store sends one client's requests to one member. A read fails unless it finds all that it asks for.
type store interface {
	get(key string) error
	put(key, value string) error
	// scan reads scanRows rows.
	scan(first, last string) error
	// putBoth writes two keys in a transaction.
	putBoth(first, second, value string) error
	// compareAndSet reads a key, and writes it unless it has changed since. It reports whether it has written.
	compareAndSet(key, value string) (bool, error)
}

type client struct {
	number int
	// The client uses these in turn.
	stores []store
	value  string
	// The time of each step that has succeeded.
	latencies []time.Duration
	attempts  int
}

// A step is one unit of work. It reports whether it has succeeded, which only a conditional write may not.
type step func(c *client, s store) (bool, error)

var steps = map[string]step{
	"get": func(_ *client, s store) (bool, error) {
		return true, s.get(key(rand.Intn(*keys)))
	},
	"put": func(c *client, s store) (bool, error) {
		return true, s.put(key(rand.Intn(*keys)), c.value)
	},
	"scan": func(_ *client, s store) (bool, error) {
		first := rand.Intn(*keys - scanRows + 1)
		return true, s.scan(key(first), key(first+scanRows-1))
	},
	"txn": func(c *client, s store) (bool, error) {
		// Each client has keys of its own, so transactions never conflict.
		pair := key(c.number + *clients*rand.Intn(*keys / *clients))
		return true, s.putBoth("from/"+pair, "into/"+pair, c.value)
	},
	"cas": func(c *client, s store) (bool, error) {
		return s.compareAndSet(popularKey, c.value)
	},
}

func key(number int) string {
	return fmt.Sprintf("bench:%08d", number)
}

func randomValue() string {
	letters := make([]byte, valueBytes)
	for i := range letters {
		letters[i] = byte('a' + rand.Intn(26))
	}
	return string(letters)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// connect spreads the clients over the members. A lone client uses all in turn, because etcd's leader is the fastest.
func connect() []*client {
	dial := dialKvstore
	if *isEtcd {
		dial = dialEtcd
	}
	addresses := strings.Split(*members, ",")
	all := make([]*client, *clients)
	for number := range all {
		c := &client{number: number, value: randomValue()}
		for i, address := range addresses {
			if *clients == 1 || i == number%len(addresses) {
				s, err := dial(address)
				check(err)
				c.stores = append(c.stores, s)
			}
		}
		all[number] = c
	}
	return all
}

func concurrently(all []*client, work func(*client)) {
	var running sync.WaitGroup
	for _, c := range all {
		running.Add(1)
		go func(c *client) {
			defer running.Done()
			work(c)
		}(c)
	}
	running.Wait()
}

// fill writes the client's share of the keys.
func (c *client) fill() {
	for number := c.number; number < *keys; number += *clients {
		check(c.stores[0].put(key(number), c.value))
	}
}

func (c *client) repeat(next step, deadline time.Time) {
	for ; time.Now().Before(deadline); c.attempts++ {
		began := time.Now()
		succeeded, err := next(c, c.stores[c.attempts%len(c.stores)])
		check(err)
		if succeeded {
			c.latencies = append(c.latencies, time.Since(began))
		}
	}
}

func report(all []*client, elapsed time.Duration) {
	var latencies []time.Duration
	for _, c := range all {
		latencies = append(latencies, c.latencies...)
	}
	if len(latencies) == 0 {
		log.Fatal("nothing has succeeded")
	}
	slices.Sort(latencies)
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"succeeded": len(latencies),
		"seconds":   elapsed.Seconds(),
		"p50_ms":    1000 * latencies[len(latencies)/2].Seconds(),
		"p99_ms":    1000 * latencies[len(latencies)*99/100].Seconds(),
	}))
}

func main() {
	log.SetFlags(0)
	// The heap is small, so by default it would be collected so often that the load limits the rate.
	debug.SetGCPercent(1000)
	flag.Parse()
	if *clients < 1 || *keys < max(*clients, scanRows) {
		log.Fatalf("there must be a client, a key for each, and at least %d keys", scanRows)
	}
	next, isKnown := steps[*workName]
	if !isKnown && *workName != "fill" && *workName != "watch" {
		log.Fatalf("there is no work %q", *workName)
	}
	all := connect()
	if *workName == "watch" {
		measureWatches(all)
		return
	}
	if *workName == "fill" {
		check(all[0].stores[0].put(popularKey, randomValue()))
		concurrently(all, (*client).fill)
		return
	}
	began := time.Now()
	concurrently(all, func(c *client) { c.repeat(next, began.Add(*duration)) })
	report(all, time.Since(began))
}
