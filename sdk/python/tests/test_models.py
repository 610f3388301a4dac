import json

import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, computed_field
from pydantic.alias_generators import to_camel
from pydantic.dataclasses import dataclass

import tidings
from tidings._wire import encode


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)
    dry_run: bool = False


class Tolerant(Camel):
    model_config = ConfigDict(populate_by_name=True)


class Mail(BaseModel):
    sender: str = Field(alias="from")


class Lopsided(BaseModel):
    name: str = Field(validation_alias=AliasChoices("login", "user"), serialization_alias="shown")
    city: str = Field(validation_alias=AliasPath("address", "city"))


class Nested(BaseModel):
    parts: dict[str, list[Lopsided | Camel]]


class Computed(BaseModel):
    model_config = ConfigDict(extra="forbid")
    side: int

    @computed_field
    def area(self) -> int:
        return self.side**2


LOPSIDED = Lopsided(login="ann", address={"city": "Oslo"})
NESTED = Nested(parts={"a": [LOPSIDED, Camel(dryRun=True)]})


@pytest.mark.parametrize("model", [Camel(dryRun=True), Mail(**{"from": "ann"}), LOPSIDED, NESTED, Computed(side=2)])
def test_class_reads_back_the_model_that_was_sent(model):
    assert type(model).model_validate(json.loads(encode(model))) == model
    assert tidings.Payload(encode([model])).parse(list[type(model)]) == [model]


def test_payload_that_its_class_reads_by_name_has_the_names_of_the_fields():
    assert encode(Tolerant(dryRun=True)) == b'{"dry_run":true}'


def test_dataclass_with_aliases_reads_back():
    @dataclass(config=ConfigDict(alias_generator=to_camel))
    class Order:
        order_id: int = 0

    assert tidings.Payload(encode(Order(orderId=7))).parse(Order).order_id == 7
