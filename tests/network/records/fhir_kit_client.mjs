// What fhir-kit-client asks by itself; test_fhir_clients.py runs it.
import assert from "node:assert/strict";
import { Client } from "fhir-kit-client";

const client = new Client({ baseUrl: process.env.FHIR_BASE });
assert.match((await client.smartAuthMetadata()).tokenUrl.href, /\/auth\/token/);
client.bearerToken = process.env.FHIR_TOKEN;

const resourceType = "Patient";
const body = { resourceType, name: [{ family: "Kitclient" }] };
const { id } = await client.create({ resourceType, body });
const liz = { resourceType, id };
const jsonPatch = [{ op: "add", path: "/active", value: true }];
assert.equal((await client.patch({ ...liz, jsonPatch })).active, true);
const updated = await client.update({ resourceType, searchParams: { _id: id }, body });
assert.equal(updated.meta.versionId, "3");
assert.equal((await client.vread({ ...liz, version: "2" })).active, true);
assert.equal((await client.history(liz)).entry.length, 3);
for (const history of [await client.history({ resourceType }), await client.history()]) {
  assert.ok(history.entry.some((each) => each.resource?.id === id));
}

const entry = {
  request: { method: "POST", url: "Specimen" },
  resource: { resourceType: "Specimen", subject: { reference: `Patient/${id}` } },
};
for (const type of ["batch", "transaction"]) {
  await client[type]({ body: { resourceType: "Bundle", type, entry: [entry] } });
}
for (const options of [{}, { postSearch: true }]) {
  const search = { resourceType: "Specimen", compartment: liz, searchParams: { _count: 1 } };
  const bundle = await client.search({ ...search, options });
  assert.equal((await client.nextPage({ bundle })).entry.length, 1);
  assert.equal((await client.search({ searchParams: { _id: id }, options })).total, 1);
}
assert.equal((await client.operation({ name: "everything", ...liz })).total, 3);
await assert.rejects(client.delete(liz), (error) => error.response.status === 409);
const { entry: specimens } = await client.search({ resourceType: "Specimen", compartment: liz });
for (const { resource } of specimens) {
  await client.delete({ resourceType: "Specimen", id: resource.id });
}
await client.delete(liz);
await assert.rejects(client.read(liz), (error) => error.response.status === 410);
