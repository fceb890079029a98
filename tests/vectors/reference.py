"""Random vectors, their indexes and items, and the results that numpy expects of a search."""

import numpy
from harness.nodes import Failure, until

DIMENSIONS = 37  # A prime, so that no width of vector instructions divides it.
FUNCTIONS = ("COSINE", "EUCLIDEAN", "DOT_PRODUCT")
# The nodes compute with 32-bit floats, and numpy with 64-bit floats.
TOLERANCE = 1e-4


def random_vector(generator):
    return generator.standard_normal(DIMENSIONS, dtype=numpy.float32).astype(float)


def random_vectors(seed, count):
    """Vectors by the ids of their items."""
    generator = numpy.random.default_rng(seed)
    return {f"item-{number}": random_vector(generator) for number in range(count)}


def numbers(vector):
    return [{"N": repr(component)} for component in vector.tolist()]


def item_of(key, vector):
    return {"id": {"S": key}, "embedding": {"L": numbers(vector)}}


def index_of(function):
    """The definition of an index that is named after its distance function."""
    return {
        "IndexName": function,
        "VectorAttribute": {"AttributeName": "embedding"},
        "Dimensions": DIMENSIONS,
        "DistanceFunction": function,
        "Projection": {"ProjectionType": "ALL"},
    }


def search_request(table, function, query, count):
    return {"TableName": table, "IndexName": function, "SearchVector": numbers(query), "TopK": count}


def scores_of(function, vectors, query):
    """The score of each vector, by its id."""
    matrix = numpy.array(list(vectors.values()))
    if function == "COSINE":
        scores = 1 - matrix @ query / (numpy.linalg.norm(matrix, axis=1) * numpy.linalg.norm(query))
    elif function == "EUCLIDEAN":
        scores = numpy.linalg.norm(matrix - query, axis=1)
    else:
        scores = matrix @ query
    return dict(zip(vectors, scores.tolist(), strict=True))


def distance(function, score):
    """Lower is nearer, whatever the function."""
    return -score if function == "DOT_PRODUCT" else score


def nearest(function, vectors, query, count):
    """The ids and scores of the nearest vectors, nearest first."""
    scores = scores_of(function, vectors, query)
    return sorted(scores.items(), key=lambda pair: distance(function, pair[1]))[:count]


def ranking_of(response):
    return [(result["Item"]["id"]["S"], result["Score"]) for result in response["SearchResults"]]


def difference(ranking, function, vectors, query, count):
    """How a list of ids and scores differs from numpy's, or None. Items with almost equal scores may swap."""
    scores = scores_of(function, vectors, query)
    expected = nearest(function, vectors, query, count)
    keys = [key for key, _ in ranking]
    if len(keys) != len(expected) or len(set(keys)) != len(keys):
        return f"expected {len(expected)} different items, but found {keys}"
    for (key, score), (expected_key, expected_score) in zip(ranking, expected, strict=True):
        if key not in scores:
            return f"found {key}, which has no vector"
        if abs(score - scores[key]) > TOLERANCE:
            return f"{key} has the score {score} instead of {scores[key]}"
        if abs(score - expected_score) > TOLERANCE:
            return f"found {key} at {score} in place of {expected_key} at {expected_score}"
    return None


def until_exact(search, function, vectors, query, count):
    """Waits until `search` returns numpy's ranking. It may not do so at once, because a replica may be behind."""
    differences = []

    def is_exact():
        differences.append(difference(search(), function, vectors, query, count))
        return differences[-1] is None

    try:
        until(f"a search by {function} equals numpy's", is_exact)
    except Failure as failure:
        raise Failure(f"{failure}; the last differences: {differences[-2:]}") from None


def check_table(node, table, function, vectors):
    """Compares one search through boto3 with numpy."""
    query = random_vector(numpy.random.default_rng(0))
    request = search_request(table, function, query, 100)
    until_exact(lambda: ranking_of(node.db.search_vectors(**request)), function, vectors, query, 100)


def active_indexes(node, table):
    """Waits for the table and all its vector indexes, and returns the definitions of those by their names."""

    def description_if_active():
        description = node.active(table)
        is_active = all(index["IndexStatus"] == "ACTIVE" for index in description.get("VectorIndexes", []))
        return is_active and description

    description = until(f"the vector indexes of {table} are active", description_if_active)
    state = {"IndexStatus", "IndexArn", "ItemCount", "IndexSizeBytes"}
    return {
        index["IndexName"]: {name: value for name, value in index.items() if name not in state}
        for index in description.get("VectorIndexes", [])
    }
