// Prints the CPU time of this process for a call of our Go client and of go-redis. ../run.sh starts it.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"slices"
	"syscall"
	"time"

	// Without modules, the path of version 9 has no suffix.
	"github.com/redis/go-redis"

	"../../../clients/go"
)

// The clients take turns, so that a busy machine slows both alike.
const turns = 15

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: beside_redis NODE VALKEY [CA_FILE]")
	}
	node, transport := os.Args[1], "plain"
	var config *tls.Config
	if len(os.Args) > 3 {
		node, transport, config = "https://"+node, "TLS", &tls.Config{ServerName: "localhost", RootCAs: x509.NewCertPool()}
		config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(os.Args[3])))
	}
	// With several nodes, each call prepares for a hedge.
	ours := must(kvstore.New(kvstore.Config{Nodes: []string{node, node}, TLS: config}))
	theirs := redis.NewClient(&redis.Options{Addr: os.Args[2], TLSConfig: config})
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	for _, size := range []struct{ bytes, calls int }{{100, 500}, {100_000, 40}} {
		key, value := fmt.Sprint("bench/", size.bytes), slices.Repeat([]byte("v"), size.bytes)
		compare(fmt.Sprintf("%s | put | %d", transport, size.bytes), size.calls,
			func() { must(ours.Put(ctx, key, value)) },
			func() { must(theirs.Set(ctx, key, value, 0).Result()) })
		compare(fmt.Sprintf("%s | get | %d", transport, size.bytes), size.calls,
			func() { must(ours.Get(ctx, key)) },
			func() { must(theirs.Get(ctx, key).Bytes()) })
	}
}

func compare(name string, calls int, ours, theirs func()) {
	var ourTimes, theirTimes []float64
	for range turns {
		ourTimes = append(ourTimes, microsecondsPerCall(ours, calls))
		theirTimes = append(theirTimes, microsecondsPerCall(theirs, calls))
	}
	our, their := median(ourTimes), median(theirTimes)
	fmt.Printf("| Go | %s | %.1f | %.1f | %.2f |\n", name, our, their, our/their)
}

func microsecondsPerCall(call func(), calls int) float64 {
	before := cpuTime()
	for range calls {
		call()
	}
	return float64((cpuTime() - before).Microseconds()) / float64(calls)
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func median(times []float64) float64 {
	slices.Sort(times)
	return times[len(times)/2]
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
