// A NestJS client at n1 sends a request and an event to a NestJS microservice at n2.

import "reflect-metadata";
import assert from "node:assert/strict";
import { Controller, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { ClientProxyFactory, EventPattern, MessagePattern, Transport } from "@nestjs/microservices";
import type { MicroserviceOptions } from "@nestjs/microservices";
import { firstValueFrom, from, ReplaySubject, toArray, type Observable } from "rxjs";
import { n1, n2, waitForMember } from "./nodes.js";

const events = new ReplaySubject<string>();

@Controller()
class Shouter {
  @MessagePattern("shout")
  shout(text: string): Observable<string> {
    return from(text.toUpperCase().split(" "));
  }

  @EventPattern("news.*")
  note(text: string): void {
    events.next(text);
  }
}

@Module({ controllers: [Shouter] })
class ShouterModule {}

const service = await NestFactory.createMicroservice<MicroserviceOptions>(ShouterModule, {
  transport: Transport.NATS,
  options: { servers: [`nats://${n2.client}`], queue: "shouters" },
  logger: ["error", "warn"],
});
await service.listen();
await waitForMember(n1, "shout");
await waitForMember(n1, "news.*");

const client = ClientProxyFactory.create({ transport: Transport.NATS, options: { servers: [`nats://${n1.client}`] } });
const answers = await firstValueFrom(client.send<string>("shout", "good news").pipe(toArray()));
assert.deepEqual(answers, ["GOOD", "NEWS"]);
client.emit("news.index", "rebuilt");
assert.equal(await firstValueFrom(events), "rebuilt");

await client.close();
await service.close();
