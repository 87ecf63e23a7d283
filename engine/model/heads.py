"""Writes the embedders, rerankers and the classifier in variants/, with random weights, and their results.

golden.json is {"made_with": {…}, "query": "…", "texts": […], "results": [for each text [numbers]]}. The results are those
of sentence-transformers, and of transformers for the classifier, computed in f32.
"""

import json
import shutil
import string
from pathlib import Path

import sentence_transformers
import torch
import transformers
from sentence_transformers import CrossEncoder, SentenceTransformer
from tokenizers import Tokenizer, decoders, models, pre_tokenizers, processors
from transformers import (AutoModel, AutoModelForCausalLM, AutoModelForSequenceClassification, AutoTokenizer,
                          BertConfig, PreTrainedTokenizerFast, Qwen3Config)
from variants import SHAPE, randomize, rounded

QUERY = "Which region?"
TEXTS = ["The edge routes.", "a", "Zürich, 東京 and 🧭: 42 regions [SEP] fail over!", " spaces\t\nand CAPITALS "]
LETTERS = string.ascii_lowercase + string.digits
WORD_PIECES = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *LETTERS, *".,:!?東", *(f"##{it}" for it in LETTERS), "the"]
BERT = dict(vocab_size=len(WORD_PIECES), hidden_size=40, intermediate_size=44, num_hidden_layers=2,
            num_attention_heads=4, max_position_embeddings=150)
# The prompt is that on the model card of Qwen3-Reranker.
QUESTION = (
    "<|im_start|>system\nJudge whether the Document meets the requirements based on the Query and the Instruct "
    'provided. Note that the answer can only be "yes" or "no".<|im_end|>\n<|im_start|>user\n<Instruct>: '
    "Given a web search query, retrieve relevant passages that answer the query\n"
    "<Query>: {{ messages | selectattr('role', 'eq', 'query') | map(attribute='content') | first }}\n"
    "<Document>: {{ messages | selectattr('role', 'eq', 'document') | map(attribute='content') | first }}"
    "<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n\n\n")
F32 = {"dtype": torch.float32, "attn_implementation": "eager"}


def save(path: Path, content: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content, ensure_ascii=False, separators=(",", ":")) + "\n")


def save_modules(directory: Path, *names: str) -> None:
    paths = ["", *(f"{at}_{name}" for at, name in enumerate(names, 1))]
    save(directory / "modules.json", [
        {"idx": at, "name": str(at), "path": path, "type": f"sentence_transformers.models.{name}"}
        for at, (name, path) in enumerate(zip(["Transformer", *names], paths, strict=True))])


def save_word_pieces(directory: Path) -> None:
    (directory / "vocab.txt").write_text("\n".join(WORD_PIECES) + "\n")
    save(directory / "tokenizer_config.json", {"do_lower_case": True})


def qwen3(directory: Path, closes: bool) -> Qwen3Config:
    """Saves a tokenizer of bytes and two words, which `closes` each text with a token or not."""
    words = [*sorted(pre_tokenizers.ByteLevel.alphabet()), "ye", "yes", "no"]
    tokenizer = Tokenizer(models.BPE({word: at for at, word in enumerate(words)}, [("y", "e"), ("ye", "s"), ("n", "o")]))
    tokenizer.pre_tokenizer, tokenizer.decoder = pre_tokenizers.ByteLevel(add_prefix_space=False), decoders.ByteLevel()
    end = "<|endoftext|>"
    tokenizer.add_special_tokens([end, "<|im_start|>", "<|im_end|>"])
    if closes:
        tokenizer.post_processor = processors.TemplateProcessing(f"$A {end}", special_tokens=[(end, len(words))])
    PreTrainedTokenizerFast(tokenizer_object=tokenizer, pad_token=end, padding_side="left").save_pretrained(directory)
    sizes = {"vocab_size": len(words) + 3, "max_position_embeddings": 512}
    return Qwen3Config(**SHAPE | sizes, head_dim=18, tie_word_embeddings=not closes)


def classifier(directory: Path) -> torch.Tensor:
    """Has only vocab.txt, like unitary/toxic-bert."""
    config = BertConfig(**BERT, id2label=dict(enumerate(["calm", "angry", "spam"])))
    randomize(AutoModelForSequenceClassification.from_config(config)).save_pretrained(directory)
    save_word_pieces(directory)
    inputs = AutoTokenizer.from_pretrained(directory)(TEXTS, padding=True, return_tensors="pt")
    probabilities: torch.Tensor = AutoModelForSequenceClassification.from_pretrained(directory, **F32)(**inputs).logits
    return probabilities.softmax(-1)


def embedder(directory: Path) -> torch.Tensor:
    randomize(AutoModel.from_config(BertConfig(**BERT))).save_pretrained(directory)
    save_word_pieces(directory)
    AutoTokenizer.from_pretrained(directory).save_pretrained(directory)
    (directory / "vocab.txt").unlink()
    save(directory / "sentence_bert_config.json", {"max_seq_length": 128})
    return pooled(directory, {"word_embedding_dimension": 40, "pooling_mode_mean_tokens": True})


def qwen3_embedder(directory: Path) -> torch.Tensor:
    randomize(AutoModel.from_config(qwen3(directory, closes=True))).save_pretrained(directory)
    return pooled(directory, {"embedding_dimension": 40, "pooling_mode": "lasttoken"})


def pooled(directory: Path, pooling: dict[str, object]) -> torch.Tensor:
    save_modules(directory, "Pooling", "Normalize")
    save(directory / "1_Pooling/config.json", pooling)
    return torch.tensor(SentenceTransformer(str(directory), model_kwargs=F32).encode(TEXTS))


def reranker(directory: Path) -> torch.Tensor:
    config = BertConfig(**BERT, num_labels=1, sbert_ce_default_activation_function="torch.nn.modules.linear.Identity")
    randomize(AutoModelForSequenceClassification.from_config(config)).save_pretrained(directory)
    save_word_pieces(directory)
    return ranked(CrossEncoder(str(directory), model_kwargs=F32))


def qwen3_reranker(directory: Path) -> torch.Tensor:
    randomize(AutoModelForCausalLM.from_config(qwen3(directory, closes=False))).save_pretrained(directory)
    (directory / "chat_template.jinja").write_text(QUESTION)
    model = CrossEncoder(str(directory), model_kwargs=F32)
    saved = directory / "saved"
    model.save(str(saved))
    for name in ("modules.json", "1_LogitScore", "config_sentence_transformers.json", "sentence_bert_config.json"):
        (saved / name).rename(directory / name)
    shutil.rmtree(saved)
    (directory / "generation_config.json").unlink()
    return ranked(model)


def ranked(model: CrossEncoder) -> torch.Tensor:
    return torch.tensor(model.predict([(QUERY, text) for text in TEXTS]))[:, None]


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    made_with = {module.__name__: module.__version__ for module in (torch, transformers, sentence_transformers)}
    for variant, write in {"bert": classifier, "embedder": embedder, "reranker": reranker,
                           "qwen3-embedder": qwen3_embedder, "qwen3-reranker": qwen3_reranker}.items():
        torch.manual_seed(1)
        place = Path(__file__).parent / "variants" / variant
        shutil.rmtree(place, ignore_errors=True)
        results = [*map(rounded, write(place))]
        save(place / "golden.json", {"made_with": made_with, "query": QUERY, "texts": TEXTS, "results": results})
