"""scikit-learn's grid search on a cluster gives the serial scores. Each fit leaves a file with the name of its host."""

from __future__ import annotations

import importlib
import os
from pathlib import Path
from typing import Any

from support import until

joblib, datasets, selection, svm = map(importlib.import_module, ("joblib", "sklearn.datasets", "sklearn.model_selection", "sklearn.svm"))
importlib.import_module("dc.joblib")


def score(model: Any, values: Any, labels: Any) -> Any:
    Path(f"fit-{os.uname().nodename}").touch()
    until(Path("killed").exists)
    return model.score(values, labels)


def scores(**options: Any) -> Any:
    search = selection.GridSearchCV(svm.SVC(), {"C": [0.1, 1, 10], "gamma": [1e-4, 1e-3, 1e-2]}, error_score="raise", **options)
    return search.fit(*datasets.load_digits(return_X_y=True)).cv_results_["mean_test_score"].tolist()


with joblib.parallel_config(backend="dc"):
    assert scores(n_jobs=-1, scoring=score) == scores()
