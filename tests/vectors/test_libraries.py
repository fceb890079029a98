"""The vector stores of LangChain and Haystack, unmodified. One node takes the writes, and each node is searched."""

import asyncio
import functools

import numpy
import pytest
from harness.nodes import until
from harness.served import new_name
from haystack import Document
from haystack.document_stores.errors import DuplicateDocumentError
from haystack.document_stores.types import DuplicatePolicy
from haystack_integrations.components.retrievers.dynamodb import DynamoDBEmbeddingRetriever
from haystack_integrations.document_stores.dynamodb import DynamoDBDocumentStore
from langchain_aws.vectorstores.dynamodb import DynamoDBVectorStore
from langchain_core.embeddings import Embeddings
from reference import DIMENSIONS, FUNCTIONS, item_of, nearest, random_vector, random_vectors, until_exact

VECTORS = random_vectors(seed=1, count=60)
QUERY = random_vector(numpy.random.default_rng(2))
COUNT = 10
# The tenant of each document.
TENANTS = {key: ("north", "south")[number % 2] for number, key in enumerate(VECTORS)}
NORTHERN = {key: vector for key, vector in VECTORS.items() if TENANTS[key] == "north"}


class KnownEmbeddings(Embeddings):
    """Stands in for a model. A text is the id of a vector, or "query"."""

    def embed_query(self, text):
        return (QUERY if text == "query" else VECTORS[text]).tolist()

    def embed_documents(self, texts):
        return [self.embed_query(text) for text in texts]


def langchain_stores(nodes, table, **options):
    options |= {"table_name": table, "embedding": KnownEmbeddings(), "region_name": "us-east-1"}
    return [DynamoDBVectorStore(endpoint_url=node.url, **options) for node in nodes]


def langchain_ranking(store, **options):
    results = store.similarity_search_with_score("query", k=COUNT, **options)
    return [(document.id, score) for document, score in results]


def check_langchain(stores, function, vectors, **options):
    for store in stores:
        until_exact(functools.partial(langchain_ranking, store, **options), function, vectors, QUERY, COUNT)


@pytest.mark.parametrize("function", FUNCTIONS)
def test_langchain_creates_a_table_and_finds_overwrites_and_deletes_documents(nodes, function):
    stores = langchain_stores(nodes, new_name(), distance_function=function)
    stores[0].add_texts(list(VECTORS), [{"tenant": tenant} for tenant in TENANTS.values()], ids=list(VECTORS))
    check_langchain(stores, function, VECTORS)
    [(first, _), (second, _)] = nearest(function, VECTORS, QUERY, 2)
    [document] = stores[0].as_retriever(search_kwargs={"k": 1}).invoke("query")
    assert (document.page_content, document.metadata) == (first, {"tenant": TENANTS[first]})

    stores[1].add_texts(["query"], ids=[second])
    stores[2].delete([first])
    remaining = {key: vector for key, vector in VECTORS.items() if key != first}
    check_langchain(stores, function, remaining | {second: QUERY})


def test_langchain_adds_a_partitioned_index_to_a_table_with_items(nodes):
    older = item_of("older", QUERY) | {"tenant": {"S": "north"}, "page_content": {"S": "older"}}
    table = nodes[0].create([older])
    stores = langchain_stores(nodes, table, partition_attribute="tenant")
    stores[0].add_texts(list(VECTORS), [{"tenant": tenant} for tenant in TENANTS.values()], ids=list(VECTORS))
    check_langchain(stores, "COSINE", NORTHERN | {"older": QUERY}, filter={"tenant": "north"})


@pytest.fixture
def haystack_at(monkeypatch):
    """Returns a store of the test's table at a node. Haystack takes its endpoint only from the environment."""
    table = new_name()

    def store_at(node):
        monkeypatch.setenv("AWS_ENDPOINT_URL", node.url)
        return DynamoDBDocumentStore(table_name=table, embedding_dimension=DIMENSIONS, region_name="us-east-1")

    return store_at


def haystack_documents(vectors):
    return [
        Document(id=key, content=key, embedding=vector.tolist(), meta={"tenant": TENANTS[key]})
        for key, vector in vectors.items()
    ]


def haystack_ranking(output):
    """Haystack turns the cosine distance into a similarity from 0 to 1. This turns it back."""
    return [(document.id, 2 * (1 - document.score)) for document in output["documents"]]


def check_haystack(store, vectors, filters=None):
    retriever = DynamoDBEmbeddingRetriever(document_store=store, top_k=COUNT, filters=filters)
    until_exact(lambda: haystack_ranking(retriever.run(QUERY.tolist())), "COSINE", vectors, QUERY, COUNT)


def test_haystack_creates_a_table_and_finds_overwrites_and_deletes_documents(nodes, haystack_at):
    store = haystack_at(nodes[0])
    assert store.count_documents() == 0
    documents = [*haystack_documents(VECTORS), Document(id="plain", content="without an embedding")]
    assert store.write_documents(documents) == len(documents)
    with pytest.raises(DuplicateDocumentError):
        store.write_documents(documents[:1], DuplicatePolicy.FAIL)
    check_haystack(store, VECTORS)
    check_haystack(store, NORTHERN, {"field": "meta.tenant", "operator": "==", "value": "north"})

    [(first, _), (second, _)] = nearest("COSINE", VECTORS, QUERY, 2)
    store.write_documents(haystack_documents({second: QUERY}), DuplicatePolicy.OVERWRITE)
    store.delete_documents([first])
    remaining = {key: vector for key, vector in VECTORS.items() if key != first}
    for node in nodes:
        check_haystack(haystack_at(node), remaining | {second: QUERY})

    store.delete_all_documents()
    retriever = DynamoDBEmbeddingRetriever(document_store=store)
    until("the index is empty", lambda: retriever.run(QUERY.tolist())["documents"] == [])


def test_haystack_works_with_asyncio(nodes, haystack_at):
    store = haystack_at(nodes[1])
    assert asyncio.run(store.write_documents_async(haystack_documents(VECTORS))) == len(VECTORS)
    retriever = DynamoDBEmbeddingRetriever(document_store=store, top_k=COUNT)

    def search():
        return haystack_ranking(asyncio.run(retriever.run_async(QUERY.tolist())))

    until_exact(search, "COSINE", VECTORS, QUERY, COUNT)
