package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"kvstore.example/kvstore"
)

func connect() *kvstore.Client {
	kv, err := kvstore.New(kvstore.Config{Nodes: []string{os.Getenv("KVSTORE_TEST_NODE")}})
	if err != nil {
		log.Fatal(err)
	}
	return kv
}

func ExampleClient_Put() {
	kv, ctx := connect(), context.Background()
	defer kv.Delete(ctx, "seats/12A")

	for _, name := range []string{"ada", "bob"} {
		_, err := kv.Put(ctx, "seats/12A", []byte(name), kvstore.If(kvstore.Absent), kvstore.TTL(10*time.Minute))
		switch {
		case err == nil:
			fmt.Println(name, "has the seat")
		case errors.Is(err, kvstore.ErrConditionFailed):
			fmt.Println(name, "is too late")
		case errors.Is(err, kvstore.ErrUnknownOutcome):
			fmt.Println(name, "may have the seat")
		default:
			log.Fatal(err)
		}
	}
	// Output:
	// ada has the seat
	// bob is too late
}

func ExampleClient_Transaction() {
	kv, ctx := connect(), context.Background()

	_, err := kv.Transaction(ctx, kvstore.IncrItem("account/a", -5, kvstore.Min(0)), kvstore.IncrItem("account/b", 5))
	var failure *kvstore.Error
	if errors.As(err, &failure) {
		for _, item := range failure.Items {
			fmt.Println(item.Key, failure.Code)
		}
	}
	// Output: account/a out_of_bounds
}

func ExampleClient_Scan() {
	kv, ctx := connect(), context.Background()
	events := []kvstore.Item{kvstore.PutItem("events/1", []byte("login")), kvstore.PutItem("events/2", []byte("logout"))}
	if err := kv.Batch(ctx, events, kvstore.TTL(time.Hour)); err != nil {
		log.Fatal(err)
	}

	for row, err := range kv.Scan(ctx, kvstore.Range{Prefix: "events/", Reverse: true}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s %s\n", row.Key, row.Value)
	}
	// Output:
	// events/2 logout
	// events/1 login
}

func ExampleClient_Watch() {
	kv, ctx := connect(), context.Background()
	if _, err := kv.Put(ctx, "config/colour", []byte("blue")); err != nil {
		log.Fatal(err)
	}

	config := map[string]string{}
	for event, err := range kv.Watch(ctx, kvstore.WatchOptions{Prefix: "config/"}) {
		if err != nil {
			log.Fatal(err)
		}
		switch event.Kind {
		case kvstore.StateBegin:
			clear(config)
		case kvstore.Changed:
			config[event.Key] = string(event.Value)
		case kvstore.Deleted:
			delete(config, event.Key)
		case kvstore.StateEnd:
			fmt.Println(config)
			return // A service would go on, and get the changes.
		}
	}
	// Output: map[config/colour:blue]
}

func ExampleClient_Lock() {
	kv, ctx := connect(), context.Background()

	lease, err := kv.Lock(ctx, "locks/report", time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	defer lease.Release(ctx)

	// The work ends with the lease's context. The guard stops a holder that has not noticed that yet.
	if _, err := kv.Transaction(lease.Context(), lease.Guard(), kvstore.PutItem("report", []byte("done"))); err != nil {
		log.Print(err)
		return
	}
	fmt.Println("written")
	// Output: written
}

func ExampleClient_Campaign() {
	kv, ctx := connect(), context.Background()

	// A service would loop for ever, and lead until the term's context ends.
	for range 2 {
		term, err := kv.Campaign(ctx, "scheduler/leader", "host-a:9000", time.Minute)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(kv.Leader(term.Context(), "scheduler/leader"))
		if err := term.Release(ctx); err != nil {
			log.Print(err)
		}
	}
	// Output:
	// host-a:9000 <nil>
	// host-a:9000 <nil>
}
