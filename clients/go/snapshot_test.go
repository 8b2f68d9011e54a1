package kvstore

import (
	"slices"
	"testing"
)

func TestASnapshotShowsOneMoment(t *testing.T) {
	kv, prefix := clientOf(t, realNode(t)), newKey(t)
	a, b, c := prefix+"a", prefix+"b", prefix+"c"
	must(kv.Put(ctx, a, []byte("old")))
	past := kv.At(must(kv.Put(ctx, b, []byte("old"))))
	wantError(t, kv.Batch(ctx, []Item{PutItem(a, []byte("new")), DeleteItem(b), PutItem(c, []byte("new"))}))

	values := []string{string(must(past.Get(ctx, a)).Value), string(must(past.MGet(ctx, b))[b].Value)}
	for row, err := range past.Scan(ctx, Range{Prefix: prefix, PageRows: 1}) {
		values = append(values, string(must(row, err).Value))
	}
	if !slices.Equal(values, []string{"old", "old", "old", "old"}) {
		t.Fatal(values)
	}
	wantError(t, errorOf(past.Get(ctx, c)), ErrNotFound)
	wantError(t, errorOf(kv.Get(ctx, c)))
	wantError(t, errorOf(kv.At("").Get(ctx, a)), ErrInvalid)
}
