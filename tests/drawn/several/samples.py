"""The samples that the manual asks for: they create each record, write, and read it back."""

import json

from .service import Schema, create_method, get_method

# No trial can use up such a counter.
AMPLE = 10**12
AMOUNT = 10
# It covers one amount, but not two.
TIGHT = 15


def written_samples(schema: Schema) -> str:
    service = schema.service
    # The letter of each write's own record, and that of the records which it draws on.
    letters = ["aa", "bb", "cc"]
    if service.samples == "contested":
        letters += ["dd", "ed"]
    creates, writes, reads = {}, [], {}
    for own, drawn_on in letters:
        records = {
            name: (f"{{{{run}}}}-{name}-{drawn_on}", f"{{{{run}}}}-{name}-other-{own}")
            for name in service.tie_names
        }
        request = service.request(f"{{{{run}}}}-{own}", records, AMOUNT)
        if own == "c":
            request = {name: it for name, it in request.items() if name not in service.optional}
        writes.append((schema.called, request))
        # Either of two contesting writes may be the one that is stored.
        if drawn_on != "d":
            reads[own] = (schema.get, {service.key: request[service.key]})
        for table, key, _ in service.changes(request):
            if table.counter:
                is_contested = key[1].endswith("-d") and "other" not in key[1]
                record = {table.key: key[1], table.counter: TIGHT if is_contested else AMPLE}
                creates[key] = (create_method(table), record)
                if drawn_on != "d" or is_contested:
                    reads[key] = (get_method(table.name), {table.key: key[1]})
    calls = [*creates.values(), *writes, *reads.values()]
    lines = [{"method": method.name, "request": request} for method, request in calls]
    return "".join(json.dumps(line) + "\n" for line in lines)
