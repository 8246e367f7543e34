"""Turns polygons into a mask: a cell is effective if its centre lies in one of them."""

from __future__ import annotations

import importlib
import json
import os
from pathlib import Path
from typing import Any, Iterable, Iterator, List, Mapping, NamedTuple, Tuple

from ._block_pieces import slab_shape, tiles, whole_box
from ._block_task import LABELLED, as_dataset, dcspool, numpy

_CELLS_AT_ONCE = 1 << 20


class _Centres(NamedTuple):
    x: Any
    y: Any
    is_degrees: bool


def is_geometry(mask: Any) -> bool:
    if isinstance(mask, LABELLED):
        return False
    if isinstance(mask, (list, tuple, numpy.ndarray)):
        return getattr(mask, "ndim", 1) == 1 and any(is_geometry(first) for first in mask[:1])
    return isinstance(mask, (Mapping, str, os.PathLike)) or hasattr(mask, "to_crs") or hasattr(mask, "__geo_interface__")


def cells_in_polygons(mask: Any, data: Any, dims: Tuple[str, ...]) -> Any:
    centres = _find_centres(data, dims)
    systems = (variable.attrs["crs_wkt"] for variable in as_dataset(data).variables.values() if "crs_wkt" in variable.attrs)
    system = next(systems, None)
    polygons = list(_polygons(mask, "EPSG:4326" if centres.is_degrees else system))
    cells = numpy.zeros(centres.x.shape, bool)
    for box in tiles(whole_box(cells.shape), slab_shape(cells.shape, [1] * cells.ndim, _CELLS_AT_ONCE)):
        order = centres.y[box].argsort(axis=None)
        x, y = (values[box].ravel()[order].astype("f8") for values in (centres.x, centres.y))
        for rings in polygons:
            cells[box].flat[order[_points_inside(rings, _Centres(x, y, centres.is_degrees))]] = True
    if not cells.any():
        extent = ", ".join(f"{way} from {numpy.nanmin(values):g} to {numpy.nanmax(values):g}" for way, values in zip("xy", centres))
        raise ValueError(f"the mask selects no cell: give polygons around cells' centres, which have {extent}")
    return cells


def _find_centres(data: Any, dims: Tuple[str, ...]) -> _Centres:
    points = dcspool._FieldPoints.find(data, len(dims))
    if points and set(points.dims) == set(dims):
        order = [points.dims.index(dim) for dim in dims]
        return _Centres(points._x.transpose(order), points._y.transpose(order), points._is_degrees)
    axes = {axis.direction: axis.name for axis in dcspool._field_axes(data) if axis.name in dims and axis.labels is not None}
    if set(axes) != {"x", "y"}:
        raise ValueError(f"polygons need the cells' places: give the data longitudes and latitudes, or x and y, on {dims}")
    sizes = {dim: data.sizes[dim] for dim in dims}
    x, y = (data[axes[way]].variable.set_dims(sizes).values for way in "xy")
    return _Centres(x, y, False)


def _polygons(shape: Any, system: Any) -> Iterator[List[Any]]:
    """The rings of each polygon. Those that know their reference system are converted to `system`."""
    if isinstance(shape, (str, os.PathLike)):
        shape = _read_file(Path(shape), system)
    if system and getattr(shape, "crs", None) and hasattr(shape, "to_crs"):
        is_projected = shape.crs.is_projected
        shape = shape.to_crs(system)
        if is_projected and shape.crs.is_geographic:
            _check_date_line(shape)
    shape = getattr(shape, "__geo_interface__", shape)
    kind = shape.get("type") if isinstance(shape, Mapping) else type(shape).__name__
    if isinstance(shape, Iterable) and not isinstance(shape, Mapping):
        for member in shape:
            yield from _polygons(member, system)
    elif kind in ("Feature", "FeatureCollection", "GeometryCollection"):
        yield from _polygons(shape.get("geometry") or shape.get("features") or shape.get("geometries") or [], system)
    elif kind in ("Polygon", "MultiPolygon"):
        for rings in filter(len, [shape["coordinates"]] if kind == "Polygon" else shape["coordinates"]):
            arrays = [numpy.array(ring, "f8") for ring in rings]
            if not all(ring.ndim == 2 and ring.shape[1] > 1 and numpy.isfinite(ring).all() for ring in arrays):
                raise ValueError("a polygon of the mask is not valid: give a list of rings, each a list of finite x and y")
            yield [ring[:, :2] for ring in arrays]
    else:
        raise ValueError(f"the mask has a geometry of the type {kind}: give polygons, as buffer() makes of points and lines")


def _check_date_line(converted: Any) -> None:
    """The conversion to degrees turns a polygon across the date line inside out."""
    for rings in _polygons(converted, None):
        steps = abs(numpy.diff(rings[0][:, 0]))
        if (steps[~numpy.isclose(steps, 360)] > 180).any():
            raise ValueError("a projected polygon crosses the date line or holds a pole: give it in degrees, such as from 160 to 200")


def _read_file(path: Path, system: Any) -> Any:
    if not path.exists():
        raise KeyError(f"the mask {path} is neither a variable of the data nor a file")
    if path.suffix.lower() in (".json", ".geojson") and system in (None, "EPSG:4326"):
        content = json.loads(path.read_bytes())
        if "CRS84" in str(content.get("crs", "CRS84")):
            return content
    try:
        return importlib.import_module("geopandas").read_file(path)
    except ImportError as error:
        raise ImportError(f"the mask {path} needs the package geopandas: install it") from error


def _points_inside(rings: List[Any], points: _Centres) -> Any:
    """The indices of the points, which are sorted by y, that have an odd number of edges to their east."""
    starts = numpy.concatenate(rings)
    ends = numpy.concatenate([numpy.roll(ring, -1, axis=0) for ring in rings])
    first, last = points.y.searchsorted([starts[:, 1].min(), starts[:, 1].max()])
    x = points.x[first:last]
    y = points.y[first:last]
    if points.is_degrees:
        x = x - (x - starts[:, 0].min()) // 360 * 360
    lows = y.searchsorted(numpy.minimum(starts, ends)[:, 1])
    highs = y.searchsorted(numpy.maximum(starts, ends)[:, 1])
    is_inside = numpy.zeros(len(y), bool)
    for edge in numpy.flatnonzero(lows < highs):
        level = slice(lows[edge], highs[edge])
        east, north = ends[edge] - starts[edge]
        is_inside[level] ^= x[level] < starts[edge, 0] + (y[level] - starts[edge, 1]) * east / north
    return first + numpy.flatnonzero(is_inside)
