"""Plans in the formats of models, each read back as that model's source does. Run by science.rs, in an empty directory."""

import gzip
import os
import re
import subprocess
import unittest
import warnings
from pathlib import Path
from typing import Any, List

import numpy
import rasterio
import xarray
from numpy.testing import assert_allclose, assert_array_equal
from test_science import INDEX, LAT, LEVELS, LON, NX, NY, dcrun

PAIRS = numpy.concatenate([[INDEX[:, :-1].ravel(), INDEX[:, 1:].ravel()], [INDEX[:-1].ravel(), INDEX[1:].ravel()]], axis=1)


def setUpModule() -> None:
    warnings.simplefilter("ignore")


def plan(kind: str, domain: str, *more: str, status: int = 0) -> str:
    return dcrun(f"--plan={kind}", "--domain", domain, *more, status=status)[status > 0]


def picture(domain: str, *more: str) -> Any:
    """The brightness of each pixel."""
    dcrun("--plan", "--picture", "a.png", "--domain", domain, *more)
    with rasterio.open("a.png") as file:
        return numpy.array([sum(colour[:3]) for colour in file.colormap(1).values()])[file.read(1)]


def count_pieces(parts: Any, pairs: Any) -> int:
    labels, inner = numpy.arange(len(parts)), pairs[:, parts[pairs[0]] == parts[pairs[1]]]
    while (labels[inner[0]] != labels[inner[1]]).any():
        numpy.minimum.at(labels, inner.ravel(), labels[inner[::-1].ravel()])
    return len(set(labels))


def write_graph(pairs: Any, weights: Any) -> None:
    rows = [[weight, *pairs[1, pairs[0] == at] + 1, *pairs[0, pairs[1] == at] + 1] for at, weight in enumerate(weights)]
    Path("graph").write_text(f"{len(rows)} {pairs.shape[1]} 010\n" + "".join(" ".join(map(str, row)) + "\n" for row in rows))


def foam_file(name: str, kind: str, form: str = "ascii") -> str:
    return f"/* ( */ FoamFile\n{{\n version 2.0;\n format {form};\n class {kind};\n object {name};\n}}\n// (\n"


class Plans(unittest.TestCase):
    def check_parts(self, parts: Any, pairs: Any) -> None:
        self.assertLess(numpy.bincount(parts, minlength=4).max() / len(parts), 0.26)
        self.assertLess((parts[pairs[0]] != parts[pairs[1]]).mean(), 0.1)

    def test_schism_and_adcirc(self) -> None:
        node = numpy.arange((NY + 1) * (NX + 1)).reshape(NY + 1, -1)
        corners = numpy.stack([node[:-1, :-1], node[:-1, 1:], node[1:, 1:], node[1:, :-1]]).reshape(4, -1).T + 1
        lines = ["P1 grid", f"{len(corners)}, {node.size} ! elements, nodes"]
        lines += [f"{at + 1} {at % (NX + 1)}.0 {at // (NX + 1)}.0 {1 + at // (NX + 1)}D0" for at in node.ravel()]
        lines += [f"{at + 1} 4 {' '.join(map(str, row))}" for at, row in enumerate(corners)]
        Path("fort.14").write_text("\r\n".join([*lines, "0 = open", "0", "1", "2", "1 24", f"1 {node.size} 1.0 1.0 1.0"]))
        numbers, ranks = numpy.loadtxt(plan("schism", "fort.14", "-n", "4").splitlines(), dtype=int).T
        assert_array_equal(numbers, INDEX.ravel() + 1)
        self.check_parts(ranks, PAIRS)
        self.check_parts(numpy.array(plan("adcirc", "fort.14", "-n", "4").split(), dtype=int) - 1, corners[:, :2].T - 1)
        edges = NY * (NX + 1) + NX * (NY + 1) + 1
        self.assertIn(f"its {edges:,} edges", dcrun("--plan", "--domain", "fort.14:nodes")[1])
        self.assertIn("FILE:elements", plan("schism", "fort.14:nodes", "-n", "4", status=125))
        pixels = picture("weights:fort.14", "-n", "1")
        self.assertLess(pixels[100, 700], pixels[-100, 700] - 100, "the deep north is dark, and at the top")

    def test_openfoam_in_text_and_binary(self) -> None:
        os.makedirs("case/constant/polyMesh")
        for name, labels in [("owner", [*PAIRS[0], *INDEX[0]]), ("neighbour", PAIRS[1])]:
            text = f"{foam_file(name, 'labelList')}{len(labels)}({' '.join(map(str, labels))})"
            Path("case/constant/polyMesh", name).write_text(text)
            head = f"{foam_file(name, 'labelList', 'binary')}{len(labels)}\n("
            Path("case", f"{name}.gz").write_bytes(gzip.compress(head.encode() + numpy.array(labels, "<i4").tobytes() + b")"))
        text = plan("openfoam", "case", "-n", "4")
        self.assertEqual(text, plan("openfoam", "case/owner.gz", "-n", "4"))
        count, *ranks = map(int, re.findall(r"\d+", text.partition("}")[2]))
        self.assertEqual(count, INDEX.size)
        self.check_parts(numpy.array(ranks), PAIRS)

    def test_contiguous_parts_of_a_mesh_with_a_lake(self) -> None:
        pairs = PAIRS[:, (PAIRS < 3 * NX).all(axis=0) == (PAIRS < 3 * NX).any(axis=0)]
        write_graph(pairs, (LEVELS.ravel() ** 4 + 1).tolist())
        free, whole = (numpy.array(plan("metis", "graph", "-n", "60", *it).split(), dtype=int) for it in ([], ["--contiguous"]))
        in_both = len(set(whole[:3 * NX]) & set(whole[3 * NX:]))
        self.assertEqual(count_pieces(whole, pairs), 60 + in_both)
        self.assertGreater(count_pieces(free, pairs), 60 + in_both)
        self.assertGreater(len(numpy.unique(picture("graph", "-n", "4"))), 8)

    def test_mesh_learns_its_cost(self) -> None:
        write_graph(PAIRS, [1] * INDEX.size)
        kernel = f"dcspool indices | awk '{{ s += $1 % {NX} < 9 ? 0.03 : 0.003 }} END {{ print s; system(\"sleep \" s) }}'"
        words = ["-n", "8", "--oversubscribe", "--split", "learned", "--domain", "graph", "--save-cost", "cost.nc"]
        longest = [max(map(float, dcrun(*words, "sh", "-c", kernel)[0].split())) for _ in range(2)]
        self.assertLess(longest[1], 0.8 * longest[0])
        cost = xarray.load_dataset("cost.nc").wght.values.reshape(NY, NX)
        self.assertGreater(cost[:, :9].mean(), 1.5 * cost[:, -9:].mean())

    def blank_tiles(self, shape: str, *more: str) -> List[int]:
        text = plan("mitgcm", f"bathy:{shape},f4be:<0", *more)
        self.assertRegex(text, r"\n &W2_EXCH2_PARM01\n(.*\n)* &\n$")
        return [int(it) for it in re.findall(r"\d+", text.partition("blankList")[2])]

    def test_mitgcm(self) -> None:
        random = numpy.random.default_rng(2)
        facets = [random.random((rows, columns)) < 0.1 for columns, rows in [(6, 18), (6, 18), (6, 6), (18, 6), (18, 6)]]
        wet = numpy.concatenate([it.reshape(len(it) // 2, 2, -1, 3).any(axis=(1, 3)).ravel() for it in facets])
        (-1 * numpy.concatenate([it.ravel() for it in facets])).astype(">f4").tofile("bathy")
        self.assertIn("--facets 6x18,6x18,6x6,18x6,18x6", plan("mitgcm", "bathy:6x78,f4be:<0", "--split", "3x2", status=125))
        blank = self.blank_tiles("6x78", "--split", "3x2", "--facets", "6x18,6x18,6x6,18x6,18x6")
        assert_array_equal(blank, numpy.flatnonzero(~wet) + 1)
        (-1 * (INDEX[:18, :36] % NX >= 12)).astype(">f4").tofile("bathy")
        self.assertEqual(self.blank_tiles("36x18", "--split", "12x9"), [1, 4])
        self.assertEqual(self.blank_tiles("36x18", "--split", "12x9", "-n", "5"), [1])
        self.assertIn("sNx = 12, sNy = 9, nSx = 1, nSy = 1, nPx = 4", plan("mitgcm", "bathy:36x18,f4be:<0", "-n", "4"))
        (-1 * (INDEX[:18, :36] % NX < 12)).astype(">f4").tofile("bathy")
        self.assertIn("W2_maxNbTiles = 6\n", plan("mitgcm", "bathy:36x18,f4be:<0", "--split", "12x9"))

    def test_cice_and_pictures_of_grids(self) -> None:
        levels = xarray.DataArray(LEVELS * (INDEX >= 9 * NX), {"lat": LAT, "lon": LON}, name="levels")
        levels.to_netcdf("a.nc")
        with open("wght.nc", "wb") as file:
            subprocess.run(["dcrun", "-q", "--plan=cice", "--domain", "weights:a.nc"], stdout=file, check=True)
        xarray.testing.assert_equal(xarray.load_dataset("wght.nc").wght, levels)
        pixels = picture("weights:a.nc", "-n", "1")
        cells = pixels[19::38, 19::38][::-1]
        self.assertEqual([len(set(cells[9:][LEVELS[9:] == it])) for it in range(5)], [1] * 5)
        self.assertTrue((numpy.diff([cells[9:][LEVELS[9:] == it][0] for it in range(1, 5)]) < 0).all())
        levels[::-1].T.to_netcdf("a.nc")
        assert_array_equal(picture("weights:a.nc", "-n", "1"), pixels)


class OpenFoam(unittest.TestCase):
    """The flow in a box whose lid moves."""

    FILES = {
        "system/blockMeshDict": """vertices ((0 0 0) (.2 0 0) (.2 .1 0) (0 .1 0) (0 0 .01) (.2 0 .01) (.2 .1 .01) (0 .1 .01));
            blocks (hex (0 1 2 3 4 5 6 7) (32 16 1) simpleGrading (1 1 1));
            boundary (lid { type wall; faces ((3 7 6 2)); } walls { type wall; faces ((0 4 7 3) (2 6 5 1) (1 5 4 0)); });""",
        "system/controlDict": """startFrom startTime; startTime 0; stopAt endTime; endTime 0.1; deltaT 0.005;
            writeControl timeStep; writeInterval 20; writePrecision 12;""",
        "system/fvSchemes": """ddtSchemes { default Euler; } gradSchemes { default Gauss linear; } divSchemes { default Gauss linear; }
            laplacianSchemes { default Gauss linear orthogonal; } interpolationSchemes { default linear; } snGradSchemes {}""",
        "system/fvSolution": """solvers { "p.*" { solver PCG; preconditioner DIC; tolerance 1e-13; }
            U { solver PBiCGStab; preconditioner DILU; tolerance 1e-13; } } PISO { nCorrectors 2; pRefCell 0; pRefValue 0; }""",
        "system/decomposeParDict": 'numberOfSubdomains 3; method manual; manualCoeffs { dataFile "cellDecomposition"; }',
        "constant/transportProperties": "nu 0.01;",
        "0/p": """dimensions [0 2 -2 0 0 0 0]; internalField uniform 0;
            boundaryField { "lid|walls" { type zeroGradient; } defaultFaces { type empty; } }""",
        "0/U": """dimensions [0 1 -1 0 0 0 0]; internalField uniform (0 0 0);
            boundaryField { lid { type fixedValue; value uniform (1 0 0); } walls { type noSlip; } defaultFaces { type empty; } }""",
    }

    def test_decomposed_case_gives_the_serial_result(self) -> None:
        os.environ.setdefault("WM_PROJECT_DIR", "/usr/share/openfoam")
        for name, text in self.FILES.items():
            Path(name).parent.mkdir(exist_ok=True)
            kind = {"0/p": "volScalarField", "0/U": "volVectorField"}.get(name, "dictionary")
            Path(name).write_text(foam_file(Path(name).name, kind) + text)

        def run(*commands: str) -> Any:
            for command in commands:
                done = subprocess.run(command, shell=True, capture_output=True, text=True, timeout=100)
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            field = Path("0.1/U").read_text().partition("internalField")[2].partition("boundaryField")[0]
            return numpy.loadtxt(re.findall(r"\((.+)\)", field))

        serial = run("blockMesh", "icoFoam")
        Path("constant/cellDecomposition").write_text(plan("openfoam", ".", "-n", "3", "--contiguous"))
        self.assertGreater(picture(".", "-n", "3").shape[1], 1400)
        parallel = run("rm -r 0.1", "decomposePar", "dcrun --oversubscribe -n 3 icoFoam -parallel", "reconstructPar")
        self.assertTrue(serial.shape == (512, 3) and abs(serial).max() > 0.5)
        assert_allclose(parallel, serial, atol=1e-8)


if __name__ == "__main__":
    unittest.main()
