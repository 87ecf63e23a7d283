"""Compares the engine with sentence-transformers and transformers on published weights: published.py PATH_OF_RHUMB

Downloads 700 MB. Fails if a cosine is below 0.9999, or a score differs by more than 0.01.
"""

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy
from heads import TEXTS as ODD_TEXTS
from sentence_transformers import CrossEncoder, SentenceTransformer
from transformers import pipeline

LICENCE = " ".join((Path(__file__).parents[2] / "LICENSE").read_text().split()).split(". ")
TEXTS = [*ODD_TEXTS, "", "You are an idiot, and I hate you.", *(text[:800] for text in LICENCE[:30])]
QUERY = "May I sell copies of the software?"


@contextmanager
def engine(model: str) -> Iterator[str]:
    """Yields its URL."""
    command = [sys.argv[1], "engine", "--model", model, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            found = (re.search(r"engine ready.*(127\.0\.0\.1:\d+)", line) for line in process.stderr or [])
            yield "http://" + next(filter(None, found))[1]
        finally:
            process.kill()


def asked(model: str, path: str, field: str) -> numpy.ndarray:
    body = json.dumps({"input": TEXTS, "query": QUERY, "documents": TEXTS}).encode()
    with engine(model) as url, urllib.request.urlopen(url + path, body) as response:
        whole = json.load(response)
    entries = sorted(whole.get("data") or whole["results"], key=lambda entry: entry["index"])
    return numpy.array([entry[field] for entry in entries])


def main() -> None:
    for model in ("sentence-transformers/all-MiniLM-L6-v2", "intfloat/e5-small-v2"):
        cosine = (asked(model, "/v1/embeddings", "embedding") * SentenceTransformer(model).encode(TEXTS)).sum(1).min()
        print(f"{model}: least cosine {cosine:.7f}")
        assert cosine >= 0.9999
    reranker, classifier = "cross-encoder/ms-marco-MiniLM-L6-v2", "unitary/toxic-bert"
    classify = pipeline("text-classification", classifier, top_k=None)
    order = classify.model.config.label2id
    classes = [[it["score"] for it in sorted(labels, key=lambda it: order[it["label"]])] for labels in classify(TEXTS)]
    for model, path, field, wanted in [
        (reranker, "/v1/rerank", "relevance_score", CrossEncoder(reranker).predict([(QUERY, text) for text in TEXTS])),
        (classifier, "/classify", "probs", classes),
    ]:
        difference = abs(asked(model, path, field) - wanted).max()
        print(f"{model}: largest difference {difference:.1e}")
        assert difference <= 0.01


if __name__ == "__main__":
    main()
