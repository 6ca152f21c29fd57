"""The images: Evergate's, by helm/build-image, and the one that holds a pod's namespaces."""

import shutil
import tempfile
from pathlib import Path

from .shell import TOP, WORK, run, say

IMAGES = WORK / "images"
PAUSE = "localhost/pause:1"
# The tag of the image with a release whose state must be migrated.
OLDER = "older"
# For peers and members outside of the cluster.
EVERGATE = IMAGES / "evergate"


def build(binaries, debian, older):
    """Builds the images that are older than the programs."""
    IMAGES.mkdir(parents=True, exist_ok=True)
    if not binaries:
        say("compiling")
        run(
            "cargo",
            "build",
            f"--manifest-path={TOP}/Cargo.toml",
            "--release",
            f"--target-dir={TOP}/target",
            "--package=evergate",
            "--package=evergated",
            "--package=evergate-kubernetes",
        )
        binaries = TOP / "target/release"
    script = TOP / "helm/build-image"
    sources = [script, binaries / "evergate", binaries / "evergated", binaries / "evergate-kubernetes"]
    stamp = str([(str(path), path.stat().st_mtime) for path in sources])
    variants = {"distroless": []}
    if debian:
        variants["debian"] = ["--package=bird2", f"--keep-base={WORK}/debian"]
    for variant, options in variants.items():
        archive, built = IMAGES / f"{variant}.tar", IMAGES / f"{variant}.sources"
        if not built.exists() or built.read_text() != stamp:
            output = [f"--binaries={binaries}", f"--output={archive}"]
            say(run(script, f"--variant={variant}", *output, *options).strip())
            for program in ["evergate", "evergated"]:
                run("strip", "-o", IMAGES / program, binaries / program)
            built.write_text(stamp)
    if older:
        build_older(older, binaries / "evergate-kubernetes")
    if not (IMAGES / "pause.tar").exists():
        build_pause()


def build_older(program, controller):
    """Gives the one program of a release before 0.2.0 an image, with today's controller."""
    with tempfile.TemporaryDirectory(dir=IMAGES) as work:
        for name in ["evergate", "evergated"]:
            Path(work, name).symlink_to(program)
        Path(work, controller.name).symlink_to(controller)
        output = [f"--name=localhost/evergate:{OLDER}", f"--output={IMAGES}/older.tar"]
        say(run(TOP / "helm/build-image", f"--binaries={work}", *output).strip())


def build_pause():
    with tempfile.TemporaryDirectory(dir=IMAGES) as work:
        layout = Path(work, "layout")
        image = f"--image={layout}:{PAUSE}"
        run("umoci", "init", f"--layout={layout}")
        run("umoci", "new", image)
        run(
            "tar", "-cf", f"{work}/layer", "-C", Path(shutil.which("catatonit")).parent, "catatonit"
        )
        run("umoci", "raw", "add-layer", image, f"{work}/layer")
        run("umoci", "config", image, "--config.entrypoint=/catatonit", "--config.entrypoint=-P")
        run("tar", "-cf", IMAGES / "pause.tar", "-C", layout, ".")
