// The agent of Go's client; see conftest.py.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"watertable/client"
)

type value struct {
	S    *string           `json:",omitempty"`
	N    client.Number     `json:",omitempty"`
	B    []byte            `json:",omitempty"`
	BOOL *bool             `json:",omitempty"`
	NULL bool              `json:",omitempty"`
	M    *map[string]value `json:",omitempty"`
	L    *[]value          `json:",omitempty"`
	SS   client.StringSet  `json:",omitempty"`
	NS   client.NumberSet  `json:",omitempty"`
	BS   client.BinarySet  `json:",omitempty"`
}

type item = map[string]value

type call struct {
	Call, Table, Sort, Condition, Expression, Name, Position, Filter string
	Key                                                              json.RawMessage
	Item, Values                                                     item
	Put, Delete, Keys                                                []item
	Start                                                            any
	Partitions, Count                                                int
	PageSize                                                         int `json:"page_size"`
	Stream, Acknowledge, Positions                                   bool

	Cursor, Totals                            string
	Workers, Credit, Millis, Poison, Failures int
	Transactions                              bool
	FirstMillis                               int    `json:"first_millis"`
	AbsenceMillis                             int    `json:"absence_millis"`
	AcknowledgeEvery                          int    `json:"acknowledge_every"`
	StopAt                                    int    `json:"stop_at"`
	OnError                                   string `json:"on_error"`
	TimeoutFile                               string `json:"timeout_file"`
	UntilIdle                                 bool   `json:"until_idle"`
	SkipGaps                                  bool   `json:"skip_gaps"`

	Traceparent   string
	RecordWriters bool `json:"record_writers"`

	Index, Projection string
	Names             map[string]string
	Vector            []float32
	TopK              int                  `json:"top_k"`
	VectorIndex       client.VectorIndex   `json:"vector_index"`
	VectorIndexes     []client.VectorIndex `json:"vector_indexes"`
}

func each[T, U any](values []T, convert func(T) U) []U {
	converted := []U{}
	for _, it := range values {
		converted = append(converted, convert(it))
	}
	return converted
}

func native(v value) any {
	switch {
	case v.S != nil:
		return v.S
	case v.N != "":
		return v.N
	case v.B != nil:
		return v.B
	case v.M != nil:
		return natives(*v.M)
	case v.L != nil:
		return each(*v.L, native)
	case v.SS != nil:
		return v.SS
	case v.NS != nil:
		return v.NS
	case v.BS != nil:
		return v.BS
	}
	return v.BOOL
}

func natives(typed item) any {
	converted := client.Item{}
	for name, it := range typed {
		converted[name] = native(it)
	}
	return converted
}

func typed(v any) value {
	switch own := v.(type) {
	case string:
		return value{S: &own}
	case client.Number:
		return value{N: own}
	case []byte:
		return value{B: own}
	case bool:
		return value{BOOL: &own}
	case client.Item:
		members := shown(own)
		return value{M: &members}
	case []any:
		elements := each(own, typed)
		return value{L: &elements}
	case client.StringSet:
		return value{SS: own}
	case client.NumberSet:
		return value{NS: own}
	case client.BinarySet:
		return value{BS: own}
	}
	return value{NULL: true}
}

func shown(found client.Item) item {
	if found == nil {
		return nil
	}
	converted := item{}
	for name, it := range found {
		converted[name] = typed(it)
	}
	return converted
}

func one(found client.Item, err error) (any, error)    { return shown(found), err }
func many(found []client.Item, err error) (any, error) { return each(found, shown), err }

func all(items client.Items) (any, error) {
	var found []client.Item
	var failure error
	items(func(it client.Item, err error) bool {
		found, failure = append(found, it), err
		return true
	})
	return many(found, failure)
}

func read(ctx context.Context, table *client.Table, c call) (any, error) {
	start := map[any]client.Start{"latest": client.Latest, "snapshot": client.Snapshot}[c.Start]
	if millis, isTime := c.Start.(float64); isTime {
		start = client.At(time.UnixMilli(int64(millis)))
	} else if c.Position != "" {
		start = client.After(c.Position)
	}
	var items []client.Item
	var position string
	var err error
	if c.Call == "changes" {
		items, position, err = follow(ctx, table, start, c.Count)
	} else {
		items, position, err = consume(ctx, table, start, c)
	}
	if err == io.EOF {
		err = nil
	}
	return map[string]any{"items": each(items, shown), "position": position}, err
}

func follow(ctx context.Context, table *client.Table, start client.Start, count int) (items []client.Item, _ string, _ error) {
	changes, err := table.Changes(ctx, start)
	if err != nil {
		return nil, "", err
	}
	defer changes.Close()
	for change := (client.Change{}); len(items) < count; items = append(items, change.New) {
		if change, err = changes.Next(); err != nil {
			break
		}
	}
	return items, changes.Position(), err
}

func resolved(ctx context.Context, table *client.Table) (times [2][]int64, _ error) {
	changes, err := table.ResolvedChanges(ctx, client.Oldest, 50*time.Millisecond)
	for event := (client.Event{}); err == nil && event.Resolved.IsZero(); {
		if event, err = changes.NextEvent(); event.Resolved.IsZero() {
			times[0] = append(times[0], event.Change.Committed.UnixMilli())
		} else {
			times[0] = append(times[0], event.Resolved.UnixMilli())
		}
	}
	if err != nil {
		return times, err
	}
	consumer, err := table.Consume(ctx, "times", client.Consume{Resolved: 50 * time.Millisecond})
	for err == nil {
		var batch *client.Batch
		if batch, err = consumer.Next(); err == nil {
			times[1] = append(times[1], each(batch.Changes, func(it client.Change) int64 { return it.Committed.UnixMilli() })...)
			if batch.Acknowledge(); !batch.Resolved.IsZero() {
				times[1] = append(times[1], batch.Resolved.UnixMilli())
				break
			}
		}
	}
	return times, err
}

func consume(ctx context.Context, table *client.Table, start client.Start, c call) (items []client.Item, position string, _ error) {
	how := client.Consume{Start: start, Filters: strings.Fields(c.Filter), Credit: c.Count % 1000, Positions: c.Positions}
	consumer, err := table.Consume(ctx, c.Name, how)
	if err != nil {
		return nil, "", err
	}
	defer consumer.Close()
	for len(items) < c.Count {
		batch, err := consumer.Next()
		if err != nil {
			return items, position, err
		}
		items = append(append(items, batch.Copied...), each(batch.Changes, func(it client.Change) client.Item { return it.New })...)
		if position = batch.Position; c.Acknowledge {
			batch.Acknowledge()
		}
	}
	return items, position, nil
}

// writers is described in test_writers.py.
func writers(ctx context.Context, table *client.Table, count int) (any, error) {
	changes, err := table.Changes(ctx, client.Oldest)
	if err != nil {
		return nil, err
	}
	defer changes.Close()
	var followed, consumed []client.Change
	for len(followed) < count {
		followed = append(followed, must(changes.Next()))
	}
	err = table.Process(ctx, "writers", client.Process{UntilIdle: true}, func(_ context.Context, batch *client.Batch) error {
		consumed = append(consumed, batch.Changes...)
		return nil
	})
	writerOf := func(change client.Change) []any {
		switch writer := change.Writer; {
		case writer == client.Writer{}:
			return nil
		case writer.Traceparent == "":
			return []any{writer.Name, nil}
		default:
			return []any{writer.Name, writer.Traceparent}
		}
	}
	return []any{each(followed, writerOf), each(consumed, writerOf)}, err
}

func numbersIn(batch *client.Batch) []int {
	return each(batch.Changes, func(change client.Change) int { return must(strconv.Atoi(string(change.New["n"].(client.Number)))) })
}

func has(numbers []int, wanted int) bool {
	for _, number := range numbers {
		if number == wanted {
			return true
		}
	}
	return false
}

func sleep(millis int) { time.Sleep(time.Duration(millis) * time.Millisecond) }

// process is described in test_process.py.
func process(ctx context.Context, table *client.Table, c call) (any, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var mutex sync.Mutex
	calls := []map[string]any{}
	poison := errors.New("poison")
	handle := func(_ context.Context, batch *client.Batch) error {
		numbers := numbersIn(batch)
		noted := map[string]any{"shard": batch.ShardID, "attempt": batch.Attempt, "numbers": numbers, "gap": batch.HasGap, "begun": time.Now().UnixMilli()}
		noted["recovered"] = batch.WasRecovered
		millis := c.Millis
		mutex.Lock()
		if calls = append(calls, noted); len(calls) == 1 {
			millis = c.FirstMillis
		}
		mutex.Unlock()
		sleep(millis)
		noted["ended"] = time.Now().UnixMilli()
		if has(numbers, c.StopAt) {
			stop()
		}
		if has(numbers, c.Poison) && batch.Attempt <= c.Failures {
			if batch.Attempt == 2 {
				panic(poison) // it must count like an error
			}
			return poison
		}
		return nil
	}
	count := func(ctx context.Context, batch *client.Batch) (*client.Transaction, error) {
		with := client.With{Values: client.Item{":n": len(batch.Changes)}}
		transaction := new(client.Transaction).WithTraceparent(c.Traceparent)
		return transaction.Update(c.Totals, client.Item{"id": "total"}, "ADD n :n", with), handle(ctx, batch)
	}
	how := client.Process{Consume: client.Consume{Credit: c.Credit, SkipGaps: c.SkipGaps}, Workers: c.Workers, UntilIdle: c.UntilIdle}
	how.OnError = func(error, *client.Batch) client.Decision {
		return map[string]client.Decision{"skip": client.Skip, "stop": client.Stop}[c.OnError]
	}
	var err error
	if c.Transactions {
		err = table.ProcessTransactions(ctx, c.Name, how, count)
	} else {
		err = table.Process(ctx, c.Name, how, handle)
	}
	if err == poison {
		return map[string]any{"calls": calls, "failed": true}, nil
	}
	return map[string]any{"calls": calls, "failed": false}, err
}

// ownLoop is described in test_own_loop.py.
func ownLoop(ctx context.Context, table *client.Table, c call) (any, error) {
	consumer, err := table.Consume(ctx, c.Name, client.Consume{Credit: c.Credit})
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	batches := [][]int{}
	var count, timeouts, unacknowledged int
	for count < c.Count {
		wait, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		batch, err := consumer.NextContext(wait)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			timeouts++
			if c.TimeoutFile != "" {
				if err := os.WriteFile(c.TimeoutFile, nil, 0o600); err != nil {
					return nil, err
				}
			}
			sleep(c.AbsenceMillis)
			continue
		} else if err == io.EOF {
			break
		} else if err != nil {
			return nil, err
		}
		batches = append(batches, numbersIn(batch))
		sleep(c.Millis)
		count += len(batch.Changes)
		if unacknowledged += len(batch.Changes); unacknowledged >= c.AcknowledgeEvery {
			batch.Acknowledge()
			unacknowledged = 0
		}
	}
	return map[string]any{"batches": batches, "timeouts": timeouts}, nil
}

func page(found client.Page, err error) (any, error) {
	return map[string]any{"items": each(found.Items, shown), "cursor": found.Cursor}, err
}

// shownVectorIndex is described in test_vectors.py.
func shownVectorIndex(info client.VectorIndexInfo) map[string]any {
	index := info.Index
	var key any
	if index.Key != "" {
		key = index.Key
	}
	return map[string]any{
		"name": index.Name, "attribute": index.Attribute, "dimensions": index.Dimensions, "distance": index.Distance,
		"key": key, "filters": index.Filters, "include": index.Include, "status": info.Status,
	}
}

func search(ctx context.Context, table *client.Table, c call) (any, error) {
	values := natives(c.Values).(client.Item)
	options := client.Search{TopK: c.TopK, Condition: c.Condition, Values: values, Names: c.Names, Projection: c.Projection}
	results, err := table.SearchVectors(ctx, c.Index, c.Vector, options)
	return each(results, func(result client.SearchResult) map[string]any {
		return map[string]any{"item": shown(result.Item), "score": result.Score}
	}), err
}

func answer(ctx context.Context, db *client.Client, c call) (any, error) {
	var key item
	var keyText string
	_, _ = json.Unmarshal(c.Key, &key), json.Unmarshal(c.Key, &keyText) // it is one of them
	table, with := db.Table(c.Table), client.With{Condition: c.Condition, Values: natives(c.Values).(client.Item)}
	ctx = client.WithTraceparent(ctx, c.Traceparent)
	switch c.Call {
	case "create":
		stream := map[bool]client.View{true: client.NewImage}[c.Stream]
		_, err := db.CreateTable(ctx, c.Table, client.NewTable{Key: keyText, Sort: c.Sort, Stream: stream, Partitions: c.Partitions, RecordWriters: c.RecordWriters, VectorIndexes: c.VectorIndexes})
		return nil, err
	case "page":
		if c.Expression == "" {
			return page(table.ScanPage(ctx, c.Cursor, client.Read{PageSize: c.PageSize}))
		}
		return page(table.QueryPage(ctx, c.Expression, c.Cursor, client.Read{Values: with.Values, PageSize: c.PageSize}))
	case "process":
		return process(ctx, table, c)
	case "own_loop":
		return ownLoop(ctx, table, c)
	case "resolved":
		return resolved(ctx, table)
	case "list":
		return db.ListTables(ctx)
	case "describe":
		info, err := table.Describe(ctx)
		return map[string]any{"partitions": info.Partitions, "stream": info.Stream != ""}, err
	case "drop":
		return nil, db.DeleteTable(ctx, c.Table)
	case "stream_off":
		return nil, table.SetStream(ctx, "")
	case "set_record_writers":
		return nil, table.SetRecordWriters(ctx, c.RecordWriters)
	case "records_writers":
		info, err := table.Describe(ctx)
		return info.RecordWriters, err
	case "writers":
		return writers(ctx, table, c.Count)
	case "create_vector_index":
		return nil, table.CreateVectorIndex(ctx, c.VectorIndex)
	case "wait_index":
		wait, cancel := context.WithTimeout(ctx, time.Duration(c.Millis)*time.Millisecond)
		defer cancel()
		return nil, table.WaitIndex(wait, c.Index)
	case "delete_index":
		return nil, table.DeleteIndex(ctx, c.Index)
	case "vector_indexes":
		info, err := table.Describe(ctx)
		return each(info.VectorIndexes, shownVectorIndex), err
	case "put_vector":
		return nil, table.Put(ctx, client.Item{"id": c.Name, "taste": c.Vector})
	case "search":
		return search(ctx, table, c)
	case "put":
		return nil, table.Put(ctx, natives(c.Item), with)
	case "get":
		return one(table.Get(ctx, natives(key)))
	case "update":
		return one(table.Update(ctx, natives(key), c.Expression, with))
	case "delete":
		return one(table.Delete(ctx, natives(key), with))
	case "query":
		return all(table.Query(ctx, c.Expression, client.Read{Values: with.Values, Descending: true, PageSize: c.PageSize}))
	case "scan":
		return all(table.Scan(ctx, client.Read{PageSize: c.PageSize}))
	case "batch_write":
		return nil, table.BatchWrite(ctx, each(c.Put, natives), each(c.Delete, natives))
	case "batch_get":
		return many(table.BatchGet(ctx, each(c.Keys, natives)))
	case "commit":
		transaction := &client.Transaction{}
		for _, it := range c.Put {
			transaction.Put(c.Table, natives(it), with)
		}
		return nil, db.Commit(ctx, transaction)
	case "transact_get":
		return many(db.TransactGet(ctx, each(c.Keys, func(it item) client.Key { return client.Key{Table: c.Table, Key: natives(it)} })...))
	}
	return read(ctx, table, c)
}

func kindOf(err error) string {
	names := []string{"ConditionFailed", "NotFound", "Cancelled", "Gap", "Rejected", "Unavailable", "Unknown"}
	kinds := []error{client.ErrConditionFailed, client.ErrNotFound, client.ErrCancelled, client.ErrGap, client.ErrRejected, client.ErrUnavailable, client.ErrUnknown}
	for at, kind := range kinds {
		if errors.Is(err, kind) {
			return names[at]
		}
	}
	return "of no kind"
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func main() {
	options := client.Options{AccessKey: os.Args[1], Timeout: must(time.ParseDuration(os.Args[4] + "s"))}
	if os.Args[2] != "" {
		authorities := x509.NewCertPool()
		authorities.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
		options.TLS = &tls.Config{RootCAs: authorities}
	}
	db := must(client.New(options, strings.Split(os.Args[3], ",")...))
	for calls := json.NewDecoder(os.Stdin); calls.More(); {
		var c call
		must(0, calls.Decode(&c))
		result, err := answer(context.Background(), db, c)
		line := map[string]any{"ok": result}
		if err != nil {
			line = map[string]any{"error": kindOf(err), "message": err.Error()}
		}
		must(0, json.NewEncoder(os.Stdout).Encode(line))
	}
}
