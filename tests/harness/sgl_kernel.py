"""Stands in for SGLang's compiled kernels, which PyPI has only for GPUs. `tools.sglang` installs it.

SGLang imports them even where it computes with PyTorch. So every submodule and name exists, and a call raises.
"""

import sys
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from unittest.mock import MagicMock

__path__: list[str] = []
# SGLang builds tables from these while it is imported.
TYPES = {"scalar_type", "scalar_types", "ScalarType"}


def __getattr__(name: str) -> object:
    def kernel(*_: object, **__: object) -> None:
        raise NotImplementedError(f"the kernel {name} is not installed")

    if name.startswith("__"):
        raise AttributeError(name)
    return MagicMock() if name in TYPES else kernel


class Submodules(MetaPathFinder, Loader):
    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name.startswith("sgl_kernel.") else None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = __getattr__


sys.meta_path.append(Submodules())
