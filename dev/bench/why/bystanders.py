"""Programs that are busy during a trial, but saturate nothing."""

from machine import Machine
from scene import Scene


def start_steady(scene: Scene, machine: Machine) -> None:
    """Starts a large program that computes now and then, and one that writes a log."""
    between = scene.random.randint
    scene.start_service(machine, f"hold={between(120, 220)} compute={between(40, 100)} pause=1000")
    scene.start_service(machine, f"write={{name}} block={between(16, 128)} hold={between(5, 30)} pause={between(500, 1500)}")


def start_decoy(scene: Scene) -> None:
    """Starts a program at the moment when a cause would start, so that being new is no proof of guilt."""
    between = scene.random.randint
    choices = [
        f"compute={between(50, 120)} pause=1000",
        f"hold={between(30, 80)} compute=10 pause=1000",
        f"write={{name}} block={between(64, 256)} pause=1000",
    ]
    scene.start_service(scene.node, scene.random.choice(choices))
