"""The weight of an event, by which a block's limit also bounds the work of the supply view."""

from typing import Final

from ledger.schema.goods import SupplyCapture

BASE_WEIGHT: Final = 20
"""The weight of an event that names no goods."""
_QUANTITY_WEIGHT: Final = 5
_SENSOR_WEIGHT: Final = 3


def variable_weight(action: SupplyCapture) -> int:
    """Returns the part of an event's weight that depends on its size."""
    names = sum([len(group.names) for group in action.items + action.outputs])
    quantities = len(action.quantities) + len(action.output_quantities)
    sensor_data = len(action.readings) + len(action.devices)
    return names + _QUANTITY_WEIGHT * quantities + _SENSOR_WEIGHT * sensor_data
