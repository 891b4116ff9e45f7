"""Starts the classes that the launcher has compiled for a suite with a `pom.xml`."""

from .process import prepared


def java_command(main_class: str) -> tuple[str, ...]:
    # The programs run for seconds: without the optimising compiler they start in half the time.
    class_path = f"{prepared('classes')}:{prepared('jars')}/*"
    return ("java", "-XX:TieredStopAtLevel=1", "-cp", class_path, main_class)
