package main

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

var (
	watchers = flag.Int("watchers", 100, "the number of watches, which are spread over the members")
	prefixes = flag.Int("prefixes", 100, "the number of prefixes, which are spread over the watches")
	rate     = flag.Int("rate", 200, "the puts a second under those prefixes")
)

// A subscriber returns once it watches a prefix, and then passes each new value to its last argument.
type subscriber func(address, prefix string, receive func(value []byte)) error

func watchKvstore(address, prefix string, receive func([]byte)) error {
	conn, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return err
	}
	// The response to HTTP/1.0 has no chunks.
	if _, err := fmt.Fprintf(conn, "GET /watch?state=no&prefix=%s HTTP/1.0\r\n\r\n", prefix); err != nil {
		return err
	}
	reader := bufio.NewReader(conn)
	for line := ""; !strings.HasPrefix(line, `{"next":`); {
		if line, err = reader.ReadString('\n'); err != nil {
			return fmt.Errorf("the watch of %s has not begun: %w", prefix, err)
		}
	}
	go func() {
		for {
			line, err := reader.ReadSlice('\n')
			check(err)
			if _, value, isRow := bytes.Cut(line, []byte(`"value":"`)); isRow {
				receive(value[:valueBytes])
			}
		}
	}()
	return nil
}

// Each watch has its own connection, as the watches of different processes would.
func watchEtcd(address, prefix string, receive func([]byte)) error {
	connected, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, DialTimeout: timeout})
	if err != nil {
		return err
	}
	responses := connected.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if created := <-responses; !created.Created {
		return fmt.Errorf("the watch of %s has not begun: %w", prefix, created.Err())
	}
	go func() {
		for response := range responses {
			for _, event := range response.Events {
				receive(event.Kv.Value)
			}
		}
	}()
	return nil
}

// measureWatches opens the watches, prints an empty line, and begins to write when it has read one. Each value has the
// time at which its put began. The report has the times from then until its events.
func measureWatches(writers []*client) {
	var subscribe subscriber = watchKvstore
	if *isEtcd {
		subscribe = watchEtcd
	}
	origin := time.Now()
	puts := int(duration.Seconds() * float64(*rate))
	events := make(chan time.Duration, *watchers)
	addresses := strings.Split(*members, ",")
	for number := 0; number < *watchers; number++ {
		check(subscribe(addresses[number%len(addresses)], fmt.Sprintf("w%d/", number%*prefixes), func(value []byte) {
			sent, err := strconv.ParseInt(string(value), 10, 64)
			check(err)
			events <- time.Since(origin) - time.Duration(sent)
		}))
	}
	fmt.Println()
	_, err := io.ReadFull(os.Stdin, make([]byte, 1))
	check(err)

	began := time.Now()
	var writing sync.WaitGroup
	writing.Add(1)
	go func() {
		defer writing.Done()
		concurrently(writers, func(c *client) {
			for number := c.number; number < puts; number += len(writers) {
				time.Sleep(time.Until(began.Add(time.Duration(number) * time.Second / time.Duration(*rate))))
				// Each key is new, so that no event can stand for two puts.
				key := fmt.Sprintf("w%d/%d", rand.Intn(*prefixes), number)
				check(c.stores[0].put(key, fmt.Sprintf("%0*d", valueBytes, time.Since(origin))))
			}
		})
	}()
	received := &client{}
	for overdue := time.After(*duration + timeout); len(received.latencies) < puts*(*watchers / *prefixes); {
		select {
		case latency := <-events:
			received.latencies = append(received.latencies, latency)
		case <-overdue:
			log.Fatalf("only %d events have arrived", len(received.latencies))
		}
	}
	writing.Wait()
	report([]*client{received}, time.Since(began))
}
