import tomllib
from pathlib import Path

SDK = Path(__file__).parents[1]


def test_package_is_the_same_with_and_without_the_program():
    def shared_fields(folder):
        project = tomllib.loads((folder / "pyproject.toml").read_text())["project"]
        return {key: project[key] for key in project.keys() - {"description", "license-files", "readme"}}

    assert shared_fields(SDK) == shared_fields(SDK.parents[1])
