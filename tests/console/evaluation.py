"""Asks 20 questions three times with OpenAI's SDK, and a new token for each: evaluation.py ISSUER EDGE MODEL

Prints the number of hits, and their tokens.
"""

import json, sys, urllib.parse, urllib.request

from openai import OpenAI

issuer, edge, model = sys.argv[1:]


def token():
    form = {"grant_type": "client_credentials", "client_id": "job", "client_secret": "secret", "scope": "infer", "resource": "urn:rhumb"}
    with urllib.request.urlopen(f"{issuer}/token", urllib.parse.urlencode(form).encode()) as response:
        return json.load(response)["access_token"]


chats, answers, saved = OpenAI(base_url=edge, api_key=token, max_retries=0).chat.completions, {}, []
for number in [*range(20)] * 3:
    raw = chats.with_raw_response.create(model=model, temperature=0, max_tokens=16, messages=[{"role": "user", "content": f"What is edge {number}?"}])
    completion = raw.parse()
    assert answers.setdefault(number, completion.choices) == completion.choices, (answers[number], completion.choices)
    if raw.headers["cache-status"] == "rhumb; hit":
        saved.append(completion.usage.total_tokens)
print(json.dumps([len(saved), sum(saved)]))
