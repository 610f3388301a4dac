// The view of topics: all that have members or many messages, beside the selected one.

import { pageScope } from "../api.js";
import { byId, place, setText } from "../dom.js";
import { byName, count, cut, rate } from "../format.js";
import { topicKey } from "../model/history.js";
import { TopicDetail } from "./topic.js";
import { VirtualList } from "./virtual_list.js";

export class TopicsView {
  #detail = new TopicDetail();
  #list = new VirtualList(byId("topic-list"), (item) => this.#cells(item), select);
  #order = "rate";
  #query = "";
  #rates = new Map();
  #memberships;
  #hasScopes = false;
  /** The topics with members by name. They are sorted again only after a change. */
  #sorted = { topics: [] };

  constructor(render) {
    byId("topic-order").addEventListener("click", (event) => {
      this.#order = event.target.value ?? this.#order;
      this.#list.rewind();
      render();
    });
  }

  open([scope, topic]) {
    this.#list.selected = topic && topicKey({ scope, topic });
    this.#detail.open(scope, topic);
  }

  close() {
    this.#detail.close();
  }

  move(steps) {
    this.#list.move(steps);
  }

  toggleMessages() {
    this.#detail.messages.toggle();
  }

  /** A pattern, or a topic that nobody has joined, opens as it was typed. */
  enter(query) {
    const { items } = this.#list;
    const isPattern = /(^|[.:])[*>]($|[.:])/.test(query);
    const found = items.find(({ topic }) => topic === query) ?? (isPattern ? undefined : items[0]);
    if (found || query) select(found ?? { scope: pageScope ?? "", topic: query });
  }

  render(model, query) {
    if (query !== this.#query) this.#list.rewind();
    this.#query = query;
    this.#memberships = model.memberships;
    const all = this.#all(model);
    this.#hasScopes = all.some(({ scope }) => scope !== all[0].scope);
    const words = query.toLowerCase().split(/\s+/);
    const found = query ? all.filter(({ key }) => words.every((word) => key.toLowerCase().includes(word))) : all;
    const nothing = model.memberships.isKnown ? "No topic has members or messages yet." : "Loading …";
    this.#list.show(found, query ? `No topic matches. Enter opens “${cut(query, 80)}”.` : nothing);
    setText(byId("topic-count"), query ? `${count(found.length)} of ${count(all.length)}` : count(all.length));
    for (const button of byId("topic-order").children) button.ariaPressed = button.value === this.#order;
    this.#detail.render(model);
  }

  #all({ memberships, overview }) {
    const { topics, version } = memberships;
    const byTopic = (a, b) => byName(a.key, b.key);
    if (this.#sorted.source !== topics || this.#sorted.version !== version) {
      this.#sorted = { source: topics, version, topics: [...topics.values()].sort(byTopic) };
    }
    this.#rates = new Map(overview.topics.map((one) => [topicKey(one), one.messages_per_s]));
    const busy = overview.topics.map((one) => topics.get(topicKey(one)) ?? { ...one, key: topicKey(one), members: 0 });
    if (this.#order === "rate") return busy.concat(this.#sorted.topics.filter(({ key }) => !this.#rates.has(key)));
    const all = this.#sorted.topics.concat(busy.filter(({ key }) => !topics.has(key)));
    if (this.#order === "name") return all.sort(byTopic);
    const counted = all.map((entry) => ({ entry, members: memberships.audienceOf(entry) }));
    return counted.sort((a, b) => b.members - a.members).map(({ entry }) => entry);
  }

  #cells(entry) {
    const { key, scope, topic } = entry;
    const members = this.#memberships.audienceOf(entry);
    return [this.#hasScopes ? `${scope} / ${topic}` : topic, count(members), rate(this.#rates.get(key))];
  }
}

function select({ scope, topic }) {
  location.replace(place("topics", scope, topic));
}
