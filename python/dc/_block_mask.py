"""Finds the axes that `map_blocks` cuts, and the cells on them that it computes."""

from __future__ import annotations

from typing import Any, NamedTuple, Tuple

from ._block_polygons import cells_in_polygons, is_geometry
from ._block_task import dcspool, numpy, xarray
from ._space import spatial_dims


class EffectiveCells(NamedTuple):
    # The axes that are cut, and the mask of the cells on them.
    dims: Tuple[str, ...]
    cells: Any
    # The user's mask, if it also lies on an axis that stays whole.
    series_mask: Any


def effective_cells(dataset: Any, mask: Any) -> EffectiveCells:
    if isinstance(mask, str) and mask in (*dataset.coords, *dataset.dims, *getattr(dataset, "data_vars", ())):
        mask = dataset[mask]
    elif is_geometry(mask):
        dims = effective_cells(dataset, None).dims
        return EffectiveCells(dims, cells_in_polygons(mask, dataset, dims), None)
    if isinstance(mask, xarray.DataArray):
        mask = mask.squeeze([dim for dim in mask.dims if mask.sizes[dim] == 1][:max(0, mask.ndim - 2)])
        dims, values = _aligned_mask(dataset, mask)
    else:
        widest = _widest_dims(dataset)
        dims = spatial_dims(dataset, widest)
        # An axis such as ocean_time may have nothing but its name. To leave one whole changes no result.
        dims = (tuple(dim for dim in dims if not dcspool._is_time(dataset, dim)) or dims)[-2:]
        dims = dims if mask is None or numpy.ndim(mask) == len(dims) else widest[-numpy.ndim(mask):]
        shape = tuple(dataset.sizes[dim] for dim in dims)
        values = numpy.ones(shape, bool) if mask is None else numpy.ma.filled(mask, 0)
        if values.shape != shape or len(dims) not in (1, 2):
            raise ValueError(f"a mask without labels must have the shape of the data's axes {dims}, {shape}, not {values.shape}")
    labels = {dim: dataset[dim].values for dim in dims if dim in dataset.indexes}
    selected = xarray.DataArray((values != 0) & (values == values), labels, dims)
    if not selected.any():
        raise ValueError("the mask selects no cell")
    cut = spatial_dims(dataset, dims)
    whole = [dim for dim in dims if dim not in cut]
    cells = numpy.ascontiguousarray(selected.any(whole).values)
    return EffectiveCells(cut, cells, selected if whole else None)


def _widest_dims(dataset: Any) -> Tuple[str, ...]:
    """The axes of the first field that has the most. The bounds of a coordinate are no field."""
    if isinstance(dataset, xarray.DataArray):
        return tuple(dataset.dims)
    bounds = {it.attrs.get("bounds") for it in dataset.coords.values()}
    return max((tuple(it.dims) for name, it in dataset.data_vars.items() if name not in bounds), key=len, default=())


def _aligned_mask(dataset: Any, mask: Any) -> Tuple[Tuple[str, ...], Any]:
    own, axes = dcspool._field_axes(dataset), dcspool._field_axes(mask)
    paired = dcspool._pair_axes(axes, own)
    if mask.ndim in (1, 2) and not dcspool._have_labels_in_common(axes, own):
        theirs, ours = (dcspool._FieldPoints.find(it, mask.ndim) for it in (mask, dataset))
        located = theirs and ours and theirs.locate(ours.values(), ours.dims if set(ours.dims) == set(mask.dims) else theirs.dims)
        if located:
            return tuple(ours.dims), dcspool._take(mask, [mask.dims.index(dim) for dim in located[0]], located[1]).values
    if mask.ndim not in (1, 2) or paired is None:
        raise ValueError(f"the mask must lie on one or two axes of the data, {tuple(dataset.sizes)}, not on {mask.dims}")
    found = [dcspool._align(own[at], axis, mask.ndim == 1) for at, axis in zip(paired, axes)]
    return tuple(own[at].name for at in paired), dcspool._take(mask, range(mask.ndim), found).values
