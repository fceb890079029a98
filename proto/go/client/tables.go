package client

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	v1 "watertable/v1"
)

// View says which images a stream has.
type View string

// The views.
const (
	KeysOnly        View = "KEYS_ONLY"
	NewImage        View = "NEW_IMAGE"
	OldImage        View = "OLD_IMAGE"
	NewAndOldImages View = "NEW_AND_OLD_IMAGES"
)

func (v View) message() *v1.StreamSpecification {
	return &v1.StreamSpecification{Enabled: v != "", ViewType: v1.StreamViewType(v1.StreamViewType_value["STREAM_VIEW_TYPE_"+string(v)])}
}

// keyAttribute reads "id:S". The node rejects one without a type.
func keyAttribute(text string) *v1.KeyAttribute {
	at := strings.LastIndex(text, ":")
	if text == "" {
		return nil
	} else if at < 0 {
		return &v1.KeyAttribute{Name: text}
	}
	return &v1.KeyAttribute{Name: text[:at], Type: v1.ScalarType(v1.ScalarType_value["SCALAR_TYPE_"+text[at+1:]])}
}

func keyText(key *v1.KeyAttribute) string {
	if key == nil {
		return ""
	}
	return key.Name + ":" + strings.TrimPrefix(key.Type.String(), "SCALAR_TYPE_")
}

// Index describes a secondary index.
type Index struct {
	Name    string
	Key     string   // such as "city:S"
	Sort    string   // likewise; empty: none
	Include []string // what it has besides keys; nil: all
	Local   bool
}

func (i Index) message() *v1.Index {
	index := &v1.Index{IndexName: i.Name, ProjectionType: projectionType(i.Include), NonKeyAttributes: i.Include}
	if i.Key != "" {
		index.PartitionKey = append(index.PartitionKey, keyAttribute(i.Key))
	}
	if i.Sort != "" {
		index.SortKey = append(index.SortKey, keyAttribute(i.Sort))
	}
	if i.Local {
		index.Kind = v1.IndexKind_INDEX_KIND_LOCAL
	}
	return index
}

func projectionType(include []string) v1.ProjectionType {
	switch {
	case include == nil:
		return v1.ProjectionType_PROJECTION_TYPE_ALL
	case len(include) == 0:
		return v1.ProjectionType_PROJECTION_TYPE_KEYS_ONLY
	}
	return v1.ProjectionType_PROJECTION_TYPE_INCLUDE
}

// Table is a table.
type Table struct {
	nodes *nodes
	name  string
}

// TableInfo describes a table. What it does not have is empty.
type TableInfo struct {
	Name, Status, Key, Sort string
	Stream                  View
	StreamArn, TimeToLive   string
	Indexes                 []string
	Partitions              int
	RecordWriters           bool              // whether its changes name their writer
	VectorIndexes           []VectorIndexInfo // in the order of their creation. They are not in Indexes
}

func (t *Table) description(ctx context.Context) (*v1.TableDescription, error) {
	answer := &v1.DescribeTableResponse{}
	err := t.nodes.call(ctx, "Tables/DescribeTable", &v1.DescribeTableRequest{TableName: t.name}, answer, read, nil)
	return answer.Table, err
}

// Describe describes the table.
func (t *Table) Describe(ctx context.Context) (TableInfo, error) {
	table, err := t.description(ctx)
	if err != nil {
		return TableInfo{}, err
	}
	info := TableInfo{
		Name: table.GetTableName(), Status: strings.TrimPrefix(table.GetStatus().String(), "TABLE_STATUS_"),
		Key: keyText(table.GetKeySchema().GetPartitionKey()), Sort: keyText(table.GetKeySchema().GetSortKey()),
		StreamArn: table.GetLatestStreamArn(), TimeToLive: table.GetTimeToLive().GetAttributeName(), Partitions: len(table.GetPartitions()),
		Indexes:       each(table.GetIndexes(), func(it *v1.IndexDescription) string { return it.GetIndex().GetIndexName() }),
		RecordWriters: table.GetRecordWriters(),
		VectorIndexes: each(table.GetVectorIndexes(), vectorIndexInfo),
	}
	if table.GetStream().GetEnabled() {
		info.Stream = View(strings.TrimPrefix(table.Stream.ViewType.String(), "STREAM_VIEW_TYPE_"))
	}
	return info, nil
}

func (t *Table) awaitActive(ctx context.Context) error {
	return t.nodes.repeat(ctx, func() (bool, error) {
		info, err := t.Describe(ctx)
		if err != nil {
			return false, &Error{Kind: ErrUnknown, Message: err.Error()}
		} else if info.Status != "ACTIVE" {
			return true, &Error{Kind: ErrUnknown, Message: "table " + t.name + " is still " + info.Status}
		}
		return false, nil
	})
}

func (t *Table) change(ctx context.Context, request *v1.UpdateTableRequest) error {
	request.TableName = t.name
	if err := t.nodes.call(ctx, "Tables/UpdateTable", request, &v1.UpdateTableResponse{}, write, nil); err != nil {
		return err
	}
	return t.awaitActive(ctx)
}

// SetStream turns the stream on, or off with "".
func (t *Table) SetStream(ctx context.Context, view View) error {
	return t.change(ctx, &v1.UpdateTableRequest{Stream: view.message()})
}

// SetTimeToLive lets items expire at the time in this attribute, in seconds since 1970. "" turns that off.
func (t *Table) SetTimeToLive(ctx context.Context, attribute string) error {
	return t.change(ctx, &v1.UpdateTableRequest{TimeToLive: &v1.TimeToLiveSpecification{Enabled: attribute != "", AttributeName: attribute}})
}

// SetRecordWriters says whether later changes name their writer.
func (t *Table) SetRecordWriters(ctx context.Context, enabled bool) error {
	return t.change(ctx, &v1.UpdateTableRequest{RecordWriters: &enabled})
}

// CreateIndex adds an index, which can be read once the table's items are copied.
func (t *Table) CreateIndex(ctx context.Context, index Index) error {
	request := &v1.CreateIndexRequest{TableName: t.name, Index: index.message()}
	return t.nodes.call(ctx, "Tables/CreateIndex", request, &v1.CreateIndexResponse{}, write, nil)
}

// WaitIndex waits until an index or a vector index can be read. The time grows with the table, so only the context limits it.
// When that ends, the error is ErrUnavailable.
func (t *Table) WaitIndex(ctx context.Context, name string) error {
	never := time.Now().Add(math.MaxInt64)
	for attempt := 1; ; attempt++ {
		table, err := t.description(ctx)
		if err != nil {
			return err
		}
		status, exists := indexStatus(table, name)
		if !exists {
			return &Error{Kind: ErrNotFound, Message: fmt.Sprintf("table %s has no index %s", t.name, name)}
		}
		if status == v1.IndexStatus_INDEX_STATUS_ACTIVE {
			return nil
		}
		if !t.nodes.pause(ctx, attempt, never) {
			message := fmt.Sprintf("index %s of table %s is still being created", name, t.name)
			return &Error{Kind: ErrUnavailable, Message: message, cause: ctx.Err()}
		}
	}
}

func indexStatus(table *v1.TableDescription, name string) (status v1.IndexStatus, exists bool) {
	for _, known := range table.GetIndexes() {
		if known.GetIndex().GetIndexName() == name {
			return known.Status, true
		}
	}
	for _, known := range table.GetVectorIndexes() {
		if known.GetIndex().GetIndexName() == name {
			return known.Status, true
		}
	}
	return v1.IndexStatus_INDEX_STATUS_UNSPECIFIED, false
}

// DeleteIndex deletes a global index or a vector index.
func (t *Table) DeleteIndex(ctx context.Context, name string) error {
	request := &v1.DeleteIndexRequest{TableName: t.name, IndexName: name}
	return t.nodes.call(ctx, "Tables/DeleteIndex", request, &v1.DeleteIndexResponse{}, write, nil)
}
