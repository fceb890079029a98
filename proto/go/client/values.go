package client

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	v1 "watertable/v1"
)

// Item is an item or a key. What is read has the types string, Number, bool, nil, []byte, []any, Item and the three sets.
//
// What is written may also have Go's numbers, other slices and maps, pointers, and structs, whose exported fields may have a tag
// such as `watertable:"name,omitempty"` or `watertable:"-"`. A struct or a map may stand for an Item.
type Item map[string]any

// Number is a number as decimal text, with all its digits.
type Number string

// The sets.
type (
	StringSet []string
	NumberSet []Number
	BinarySet [][]byte
)

// Int64 fails if the number is no such integer.
func (n Number) Int64() (int64, error) { return strconv.ParseInt(string(n), 10, 64) }

// Float64 rounds.
func (n Number) Float64() (float64, error) { return strconv.ParseFloat(string(n), 64) }

// fieldsOf visits the fields of a struct that are attributes. Those of an embedded struct without a name count as its own; one
// that is nil is left out, or made if it can be.
func fieldsOf(of reflect.Value, fills bool, visit func(name string, omitsEmpty bool, field reflect.Value) error) (err error) {
	for at := 0; at < of.NumField() && err == nil; at++ {
		field, value := of.Type().Field(at), of.Field(at)
		name, option, _ := strings.Cut(field.Tag.Get("watertable"), ",")
		isPointer := field.Type.Kind() == reflect.Pointer
		isStruct := field.Type.Kind() == reflect.Struct || isPointer && field.Type.Elem().Kind() == reflect.Struct
		switch {
		case field.Anonymous && isStruct && name == "":
			if fills && isPointer && value.IsNil() && value.CanSet() {
				value.Set(reflect.New(field.Type.Elem()))
			}
			if inner := reflect.Indirect(value); inner.IsValid() {
				err = fieldsOf(inner, fills, visit)
			}
		case field.IsExported() && name != "-":
			if name == "" {
				name = field.Name
			}
			if err = visit(name, option == "omitempty", value); err != nil {
				err = fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return err
}

func number(text string) *v1.AttributeValue {
	return &v1.AttributeValue{Value: &v1.AttributeValue_N{N: text}}
}

func encodeValue(value reflect.Value) (*v1.AttributeValue, error) {
	for value.Kind() == reflect.Interface || value.Kind() == reflect.Pointer {
		value = value.Elem()
	}
	if !value.IsValid() {
		return &v1.AttributeValue{Value: &v1.AttributeValue_Null{Null: true}}, nil
	}
	switch own := value.Interface().(type) {
	case Number:
		return number(string(own)), nil
	case json.Number:
		return number(string(own)), nil
	case StringSet:
		return &v1.AttributeValue{Value: &v1.AttributeValue_Ss{Ss: &v1.AttributeValue_StringSet{Members: own}}}, nil
	case NumberSet:
		members := each(own, func(it Number) string { return string(it) })
		return &v1.AttributeValue{Value: &v1.AttributeValue_Ns{Ns: &v1.AttributeValue_NumberSet{Members: members}}}, nil
	case BinarySet:
		return &v1.AttributeValue{Value: &v1.AttributeValue_Bs{Bs: &v1.AttributeValue_BinarySet{Members: own}}}, nil
	}
	switch kind := value.Kind(); {
	case kind == reflect.String:
		return &v1.AttributeValue{Value: &v1.AttributeValue_S{S: value.String()}}, nil
	case kind == reflect.Bool:
		return &v1.AttributeValue{Value: &v1.AttributeValue_Bool{Bool: value.Bool()}}, nil
	case value.CanInt():
		return number(strconv.FormatInt(value.Int(), 10)), nil
	case value.CanUint():
		return number(strconv.FormatUint(value.Uint(), 10)), nil
	case value.CanFloat():
		return number(strconv.FormatFloat(value.Float(), 'g', -1, value.Type().Bits())), nil
	case kind == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8:
		return &v1.AttributeValue{Value: &v1.AttributeValue_B{B: value.Bytes()}}, nil
	case kind == reflect.Slice || kind == reflect.Array:
		list := &v1.AttributeValue_List{Elements: make([]*v1.AttributeValue, value.Len())}
		for at := range list.Elements {
			var err error
			if list.Elements[at], err = encodeValue(value.Index(at)); err != nil {
				return nil, err
			}
		}
		return &v1.AttributeValue{Value: &v1.AttributeValue_L{L: list}}, nil
	}
	entries, err := encodeMembers(value)
	return &v1.AttributeValue{Value: &v1.AttributeValue_M{M: &v1.AttributeValue_Map{Entries: entries}}}, err
}

func encodeMembers(value reflect.Value) (entries map[string]*v1.AttributeValue, err error) {
	entries = map[string]*v1.AttributeValue{}
	if value.Kind() == reflect.Map && value.Type().Key().Kind() == reflect.String {
		for members := value.MapRange(); members.Next() && err == nil; {
			entries[members.Key().String()], err = encodeValue(members.Value())
		}
		return entries, err
	}
	hasFields := false
	if value.Kind() == reflect.Struct {
		err = fieldsOf(value, false, func(name string, omitsEmpty bool, field reflect.Value) (err error) {
			if hasFields = true; !omitsEmpty || !field.IsZero() {
				entries[name], err = encodeValue(field)
			}
			return err
		})
	}
	// A time.Time or a big.Int would become an empty map.
	if !hasFields && err == nil {
		return nil, fmt.Errorf("a %s is no attribute value", value.Type())
	}
	return entries, err
}

// encode takes an item or a key. nil gives nil.
func encode(item any) (*v1.Item, error) {
	value := reflect.Indirect(reflect.ValueOf(item))
	if !value.IsValid() || value.Kind() == reflect.Map && value.IsNil() {
		return nil, nil
	}
	attributes, err := encodeMembers(value)
	if err != nil {
		return nil, rejected("%v", err)
	}
	return &v1.Item{Attributes: attributes}, nil
}

func each[T, U any](values []T, convert func(T) U) []U {
	converted := make([]U, len(values))
	for at, value := range values {
		converted[at] = convert(value)
	}
	return converted
}

func decodeValue(value *v1.AttributeValue) any {
	switch own := value.GetValue().(type) {
	case *v1.AttributeValue_S:
		return own.S
	case *v1.AttributeValue_N:
		return Number(own.N)
	case *v1.AttributeValue_B:
		return own.B
	case *v1.AttributeValue_Bool:
		return own.Bool
	case *v1.AttributeValue_M:
		return decode(&v1.Item{Attributes: own.M.Entries})
	case *v1.AttributeValue_L:
		return each(own.L.Elements, decodeValue)
	case *v1.AttributeValue_Ss:
		return StringSet(own.Ss.Members)
	case *v1.AttributeValue_Ns:
		return NumberSet(each(own.Ns.Members, func(it string) Number { return Number(it) }))
	case *v1.AttributeValue_Bs:
		return BinarySet(own.Bs.Members)
	}
	return nil
}

func decode(message *v1.Item) Item {
	if message == nil {
		return nil
	}
	item := make(Item, len(message.Attributes))
	for name, value := range message.Attributes {
		item[name] = decodeValue(value)
	}
	return item
}

// Into fills the struct or map that target points to. A number that does not fit an integer is an error.
func (item Item) Into(target any) error {
	pointer := reflect.ValueOf(target)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return fmt.Errorf("a %T is no pointer to fill", target)
	}
	return assign(pointer.Elem(), item)
}

func assign(to reflect.Value, value any) error {
	from := reflect.ValueOf(value)
	item, isItem := value.(Item)
	text, isNumber := value.(Number)
	switch kind := to.Kind(); {
	case value == nil:
		to.Set(reflect.Zero(to.Type()))
	case from.Type().AssignableTo(to.Type()):
		to.Set(from)
	case kind == reflect.Pointer:
		to.Set(reflect.New(to.Type().Elem()))
		return assign(to.Elem(), value)
	case isNumber:
		return assignNumber(to, string(text))
	case kind == from.Kind() && (kind == reflect.String || kind == reflect.Bool):
		to.Set(from.Convert(to.Type()))
	case kind == reflect.Slice && from.Kind() == reflect.Slice:
		to.Set(reflect.MakeSlice(to.Type(), from.Len(), from.Len()))
		for at := 0; at < from.Len(); at++ {
			if err := assign(to.Index(at), from.Index(at).Interface()); err != nil {
				return err
			}
		}
	case kind == reflect.Map && isItem && to.Type().Key().Kind() == reflect.String:
		to.Set(reflect.MakeMap(to.Type()))
		for name, member := range item {
			element := reflect.New(to.Type().Elem()).Elem()
			if err := assign(element, member); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			to.SetMapIndex(reflect.ValueOf(name).Convert(to.Type().Key()), element)
		}
	case kind == reflect.Struct && isItem:
		return fieldsOf(to, true, func(name string, _ bool, field reflect.Value) error { return assign(field, item[name]) })
	default:
		return fmt.Errorf("a %T does not fit a %s", value, to.Type())
	}
	return nil
}

func assignNumber(to reflect.Value, text string) error {
	switch {
	case to.CanInt():
		parsed, err := strconv.ParseInt(text, 10, to.Type().Bits())
		to.SetInt(parsed)
		return err
	case to.CanUint():
		parsed, err := strconv.ParseUint(text, 10, to.Type().Bits())
		to.SetUint(parsed)
		return err
	case to.CanFloat():
		parsed, err := strconv.ParseFloat(text, to.Type().Bits())
		to.SetFloat(parsed)
		return err
	}
	return fmt.Errorf("a number does not fit a %s", to.Type())
}
