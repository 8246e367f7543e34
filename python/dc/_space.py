"""Tells the axes of xarray's objects that `map_blocks` may cut from those that stay whole, such as time.

crates/domain/src/space.rs has the rules for a domain's file.
"""

from __future__ import annotations

import importlib
from enum import Enum, auto
from typing import Any, Sequence, Tuple

dcspool: Any = importlib.import_module("dcspool")

_FEATURE_ROLES = ("timeseries_id", "trajectory_id", "profile_id")
_TIME_NAMES = {"time", "time_counter", "date", "dayofyear", "month", "season", "year", "forecast_period", "forecast_reference_time"}
_TIME_UNITS = {"s", "second", "seconds", "minute", "minutes", "hour", "hours", "day", "days"}
_VERTICAL_NAMES = {"depth", "altitude", "air_pressure", "sea_water_pressure", "model_level_number"}
_PRESSURE_UNITS = {"pa", "hpa", "kpa", "bar", "mbar", "millibar", "millibars", "dbar", "decibar"}
_OTHER_NAMES = {"realization", "radiation_wavelength", "radiation_frequency", "wave_frequency", "sea_surface_wave_frequency"}


class _Quantity(Enum):
    HORIZONTAL = auto()
    VERTICAL = auto()
    # Time, the members of an ensemble and the like.
    NOT_SPACE = auto()
    UNKNOWN = auto()


def _quantity(coordinate: Any) -> _Quantity:
    def text(attribute: str) -> str:
        return str(coordinate.attrs.get(attribute, "")).lower()

    names = {str(coordinate.name).lower(), text("standard_name")}
    if coordinate.dtype.kind in "Mm" or " since " in text("units") or text("units") in _TIME_UNITS:
        return _Quantity.NOT_SPACE
    if coordinate.dtype.kind == "O" and any(hasattr(it, "calendar") for it in coordinate.values.flat[:1]):
        return _Quantity.NOT_SPACE
    if text("axis") == "t" or text("calendar") or text("_CoordinateAxisType") == "time" or names & (_TIME_NAMES | _OTHER_NAMES):
        return _Quantity.NOT_SPACE
    if dcspool._direction(str(coordinate.name), coordinate)[0]:
        return _Quantity.HORIZONTAL
    if text("axis") == "z" or text("positive") or text("units") in _PRESSURE_UNITS:
        return _Quantity.VERTICAL
    if names & _VERTICAL_NAMES or text("standard_name") == "height":
        return _Quantity.VERTICAL
    return _Quantity.UNKNOWN


def spatial_dims(data: Any, dims: Sequence[str]) -> Tuple[str, ...]:
    """Those of `dims` that may be cut. It is a ValueError if there is none."""
    found = _find_spatial_dims(data, dims)
    if not found:
        raise ValueError(f"map_blocks cuts between places only, never within a time series or a profile, and so not along {tuple(dims)}")
    return tuple(found)


def _find_spatial_dims(data: Any, dims: Sequence[str]) -> Sequence[str]:
    lists = [data[name] for name in (*data.coords, *getattr(data, "data_vars", ())) if data[name].ndim == 1]
    for role in _FEATURE_ROLES:
        for variable in lists:
            if variable.attrs.get("cf_role") == role and variable.dims[0] in dims:
                return [variable.dims[0]]
    # A ragged array has the observations of all stations on one axis.
    ragged = {it.attrs.get("sample_dimension") for it in lists} | {it.dims[0] for it in lists if "instance_dimension" in it.attrs}
    quantities = {dim: _quantity(data[dim]) for dim in dims}
    dims = [dim for dim in dims if quantities[dim] != _Quantity.NOT_SPACE and dim not in ragged]
    # A vertical section along x or y is a grid.
    if len(dims) == 2 and _Quantity.HORIZONTAL in quantities.values():
        return dims
    dims = [dim for dim in dims if quantities[dim] != _Quantity.VERTICAL]
    if len(dims) < 2:
        return dims
    paired = dcspool._pair_axes([dcspool._Axis("", 0, way) for way in "yx"], dcspool._field_axes(data))
    points = dcspool._FieldPoints.find(data, 2) or dcspool._FieldPoints.find(data, 1)
    located = []
    if paired:
        located = [list(data.sizes)[at] for at in paired]
    elif points:
        located = points.dims
    if set(located) & set(dims):
        return [dim for dim in dims if dim in located]
    coordinates = [it for it in lists if it.name in data.coords or it.name == "time"]
    marked = {it.dims[0] for it in coordinates if _quantity(it) in (_Quantity.VERTICAL, _Quantity.NOT_SPACE)}
    return [dim for dim in dims if dim not in marked]
