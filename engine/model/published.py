"""Compares the engine with sentence-transformers and transformers on published weights: published.py PATH_OF_RHUMB [MODEL…]

All models together are 4 GB. Fails if a cosine is below 0.9999, or a score differs by more than 0.01.
"""

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy
from heads import TEXTS as ODD_TEXTS
from sentence_transformers import CrossEncoder, SentenceTransformer
from transformers import pipeline

LICENCE = " ".join((Path(__file__).parents[2] / "LICENSE").read_text().split())
# The last has more than 512 tokens, so most models cut it.
TEXTS = [*ODD_TEXTS, "", "You are an idiot, and I hate you.", *(text[:800] for text in LICENCE.split(". ")[:8]), LICENCE[:3500]]
QUERY = "Darf ich Kopien der Software verkaufen?"


@contextmanager
def engine(model: str) -> Iterator[str]:
    """Yields its URL."""
    command = [sys.argv[1], "run", "engine", "--model", model, "--listen", "127.0.0.1:0", "--truncate"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            said = ""
            for line in process.stderr or []:
                said += line
                if ready := re.search(r"engine ready.*(127\.0\.0\.1:\d+)", line):
                    yield "http://" + ready[1]
                    return
            raise SystemExit(said)
        finally:
            process.kill()


def asked(model: str, path: str, field: str) -> numpy.ndarray:
    body = json.dumps({"input": TEXTS, "query": QUERY, "documents": TEXTS}).encode()
    with engine(model) as url, urllib.request.urlopen(url + path, body) as response:
        whole = json.load(response)
    entries = sorted(whole.get("data") or whole["results"], key=lambda entry: entry["index"])
    return numpy.array([entry[field] for entry in entries])


def embedder(model: str) -> bool:
    both = asked(model, "/v1/embeddings", "embedding"), SentenceTransformer(model).encode(TEXTS, batch_size=1)
    found, wanted = (vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True) for vectors in both)
    cosine = (found * wanted).sum(1).min()
    print(f"{model}: least cosine {cosine:.7f}")
    return bool(cosine >= 0.9999)


def reranker(model: str) -> bool:
    wanted = CrossEncoder(model).predict([(QUERY, text) for text in TEXTS], batch_size=1)
    return is_close(model, asked(model, "/v1/rerank", "relevance_score"), wanted)


def classifier(model: str) -> bool:
    classify = pipeline("text-classification", model, top_k=None, truncation=True, max_length=512)
    order = classify.model.config.label2id
    wanted = [[it["score"] for it in sorted(labels, key=lambda it: order[it["label"]])] for labels in classify(TEXTS)]
    return is_close(model, asked(model, "/classify", "probs"), numpy.array(wanted))


def is_close(model: str, found: numpy.ndarray, wanted: numpy.ndarray) -> bool:
    difference = abs(found - wanted).max()
    print(f"{model}: largest difference {difference:.1e}")
    return bool(difference <= 0.01)


MODELS: dict[str, Callable[[str], bool]] = {
    "sentence-transformers/all-MiniLM-L6-v2": embedder,
    "intfloat/e5-small-v2": embedder,
    "cross-encoder/ms-marco-MiniLM-L6-v2": reranker,
    "unitary/toxic-bert": classifier,
    "FacebookAI/roberta-base": embedder,
    "cross-encoder/mmarco-mMiniLMv2-L12-H384-v1": reranker,
    "sentence-transformers/all-mpnet-base-v2": embedder,
    "distilbert/distilbert-base-uncased-finetuned-sst-2-english": classifier,
    "cross-encoder/nli-deberta-v3-xsmall": classifier,
    "answerdotai/ModernBERT-base": embedder,
}

if __name__ == "__main__":
    results = [MODELS[model](model) for model in sys.argv[2:] or MODELS]
    sys.exit(not all(results))
