"""Items as dictionaries. As in boto3, numbers are read as Decimal, which keeps all their digits."""

from decimal import Decimal

from .v1.items_pb2 import AttributeValue, Item


def encode(item: dict) -> Item:
    return Item(attributes={name: _encoded(value) for name, value in item.items()})


def decode(item: Item) -> dict:
    return {name: _decoded(value) for name, value in item.attributes.items()}


def _encoded(value):
    match value:
        case None:
            return AttributeValue(null=True)
        case bool():
            return AttributeValue(bool=value)
        case int() | float() | Decimal():
            return AttributeValue(n=str(value))
        case str():
            return AttributeValue(s=value)
        case bytes():
            return AttributeValue(b=value)
        case dict():
            return AttributeValue(m=AttributeValue.Map(entries=encode(value).attributes))
        case list() | tuple():
            return AttributeValue(l=AttributeValue.List(elements=map(_encoded, value)))
        case set() | frozenset():
            members = [_encoded(member) for member in value]
            for kind in "snb":
                if all(member.HasField(kind) for member in members):
                    return AttributeValue(**{f"{kind}s": {"members": [getattr(member, kind) for member in members]}})
        # The arrays and numbers of numpy, and array.array. A memoryview is more likely meant as bytes than as a list.
        case _ if hasattr(value, "tolist") and not isinstance(value, memoryview):
            plain = value.tolist()
            # numpy returns a number unchanged if Python has no type for it.
            if type(plain) is not type(value):
                return _encoded(plain)
    raise TypeError(f"{value!r} is no attribute value")


def _decoded(value):
    match kind := value.WhichOneof("value"):
        case "null":
            return None
        case "n":
            return Decimal(value.n)
        case "m":
            return {name: _decoded(member) for name, member in value.m.entries.items()}
        case "l":
            return [_decoded(element) for element in value.l.elements]
        case "ns":
            return set(map(Decimal, value.ns.members))
        case "ss" | "bs":
            return set(getattr(value, kind).members)
    return getattr(value, kind)
