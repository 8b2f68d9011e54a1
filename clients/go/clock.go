package kvstore

import (
	"context"
	"time"
)

// Timers stand still while the machine is suspended, so a lease looks at the clocks this often.
const clockCheckInterval = 200 * time.Millisecond

// The clocks are variables so that tests can move them forward.
var (
	now     = time.Now
	wallNow = func() time.Time { return now().Round(0) }
)

// An instant is a reading of both clocks. The monotonic one misses a suspend, and the wall clock can be set back.
type instant struct {
	monotonic, wall time.Time
}

func thisInstant() instant {
	return instant{now(), wallNow()}
}

// age returns the time that has passed by the clock that says more.
func (i instant) age() time.Duration {
	return max(now().Sub(i.monotonic), wallNow().Sub(i.wall))
}

// awaitAge waits until the instant is that old, and reports whether the context has outlasted the wait.
func (i instant) awaitAge(ctx context.Context, age time.Duration) bool {
	for ctx.Err() == nil && i.age() < age {
		sleep(ctx, ctx, min(age-i.age(), clockCheckInterval))
	}
	return ctx.Err() == nil
}
