package client

// This file has vector indexes, and searches in them.

import (
	"context"
	"math"
	"strings"

	v1 "watertable/v1"
)

const defaultTopK = 10

// Distance says how a vector index compares two vectors.
type Distance string

// The distance functions.
const (
	Cosine     Distance = "COSINE"
	Euclidean  Distance = "EUCLIDEAN"
	DotProduct Distance = "DOT_PRODUCT"
)

// VectorIndex describes an index that finds the items whose vectors are nearest to a given one.
type VectorIndex struct {
	Name       string
	Attribute  string   // holds the vector, as a list of numbers
	Dimensions int      // 1 to 4,096
	Distance   Distance // empty: Cosine
	Key        string   // a partition key, such as "tenant:S", of which each search must name one value; empty: none
	Filters    []string // the attributes on which a search may have other conditions, such as "year:N"
	Include    []string // what a search can return besides the attributes above and the table's key; nil: all
}

// VectorIndexInfo is a vector index of a table, and its state.
type VectorIndexInfo struct {
	Index  VectorIndex
	Status string // "CREATING", or "ACTIVE" once it can be searched
}

// Search has the options of SearchVectors. A call takes one at most.
type Search struct {
	TopK       int               // how many items to find: 1 to 100; 0: 10
	Condition  string            // on the index's Key and Filters. An index with a Key needs one
	Values     Item              // for ":name"
	Names      map[string]string // for "#name"
	Projection string            // empty: all that the index has, except the vector
}

// SearchResult is an item that a search has found.
type SearchResult struct {
	Item  Item
	Score float64 // by the index's distance function. Lower is nearer, except with DotProduct
}

// unsigned converts a number for a field of 32 bits. The node checks its actual limits.
func (e *encoder) unsigned(name string, number int) uint32 {
	if e.err == nil && (number < 0 || int64(number) > math.MaxUint32) {
		e.err = rejected("%s is out of range: %d", name, number)
	}
	return uint32(number)
}

func (e *encoder) vectorIndex(index VectorIndex) *v1.VectorIndex {
	if index.Distance == "" {
		index.Distance = Cosine
	}
	function, isKnown := v1.DistanceFunction_value["DISTANCE_FUNCTION_"+string(index.Distance)]
	// The node would take a misspelled one for the default.
	if e.err == nil && !isKnown {
		e.err = rejected("a distance is COSINE, EUCLIDEAN or DOT_PRODUCT, not %q", index.Distance)
	}
	return &v1.VectorIndex{
		IndexName:        index.Name,
		VectorAttribute:  index.Attribute,
		Dimensions:       e.unsigned("Dimensions", index.Dimensions),
		DistanceFunction: v1.DistanceFunction(function),
		PartitionKey:     keyAttribute(index.Key),
		Filters:          each(index.Filters, keyAttribute),
		ProjectionType:   projectionType(index.Include),
		NonKeyAttributes: index.Include,
	}
}

func vectorIndexInfo(described *v1.VectorIndexDescription) VectorIndexInfo {
	message := described.GetIndex()
	index := VectorIndex{
		Name:       message.GetIndexName(),
		Attribute:  message.GetVectorAttribute(),
		Dimensions: int(message.GetDimensions()),
		Distance:   Distance(strings.TrimPrefix(message.GetDistanceFunction().String(), "DISTANCE_FUNCTION_")),
		Key:        keyText(message.GetPartitionKey()),
		Filters:    each(message.GetFilters(), keyText),
	}
	if message.GetProjectionType() != v1.ProjectionType_PROJECTION_TYPE_ALL {
		// Even without attributes it must not be nil, which means all.
		index.Include = append([]string{}, message.GetNonKeyAttributes()...)
	}
	return VectorIndexInfo{Index: index, Status: strings.TrimPrefix(described.GetStatus().String(), "INDEX_STATUS_")}
}

// CreateVectorIndex adds a vector index, which can be searched once WaitIndex returns.
func (t *Table) CreateVectorIndex(ctx context.Context, index VectorIndex) error {
	var e encoder
	request := &v1.CreateIndexRequest{TableName: t.name, VectorIndex: e.vectorIndex(index)}
	if e.err != nil {
		return e.err
	}
	return t.nodes.call(ctx, "Tables/CreateIndex", request, &v1.CreateIndexResponse{}, write, nil)
}

// SearchVectors returns the items of a vector index that are nearest to a vector, nearest first.
func (t *Table) SearchVectors(ctx context.Context, index string, vector []float32, options ...Search) ([]SearchResult, error) {
	var e encoder
	search := only(&e, options)
	if search.TopK == 0 {
		search.TopK = defaultTopK
	}
	request := &v1.SearchVectorsRequest{
		TableName:                 t.name,
		IndexName:                 index,
		SearchVector:              vector,
		TopK:                      e.unsigned("TopK", search.TopK),
		SearchConditionExpression: optional(search.Condition),
		ProjectionExpression:      optional(search.Projection),
		ExpressionAttributeNames:  search.Names,
		ExpressionAttributeValues: e.values(search.Values),
	}
	if e.err != nil {
		return nil, e.err
	}
	answer := &v1.SearchVectorsResponse{}
	if err := t.nodes.call(ctx, "Items/SearchVectors", request, answer, longRead, nil); err != nil {
		return nil, err
	}
	return each(answer.SearchResults, func(result *v1.SearchResult) SearchResult {
		return SearchResult{Item: decode(result.Item), Score: result.Score}
	}), nil
}
