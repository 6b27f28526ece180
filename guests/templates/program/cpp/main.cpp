#include <iostream>
#include <stdexcept>
#include <string>

#include <nlohmann/json.hpp>

using nlohmann::json;

// An error of interface.wit.
struct Failure {
    std::string name;
};

json read_line() {
    std::string line;
    std::getline(std::cin, line);
    return json::parse(line);
}

// Sends a request to the tables, and returns its reply.
json ask(const std::string &request, const json &members) {
    std::cout << json{{request, members}} << std::endl;
    return read_line();
}

json add(const std::string &author, const std::string &text) {
    if (text.empty()) throw Failure{"empty-text"};
    return ask("insert", {{"table", "notes"}, {"value", {{"author", author}, {"text", text}}}});
}

json remove(uint32_t id) {
    if (ask("delete", {{"table", "notes"}, {"key", id}}) == false) throw Failure{"unknown-note"};
    return nullptr;
}

json latest(const std::string &author) {
    json by = json::array({"author"}), prefix = json::array({author}), texts = json::array();
    json page = ask("find", {{"table", "notes"}, {"by", by}, {"prefix", prefix}, {"reverse", true}, {"limit", 100}});
    // Each row is a list of its key and its value.
    for (const json &row : page.at("rows")) texts.push_back(row.at(1).at("text"));
    return texts;
}

json answer(const std::string &name, const json &args) {
    if (name == "add") return add(args.at("author"), args.at("text"));
    if (name == "remove") return remove(args.at("id").get<uint32_t>());
    if (name == "latest") return latest(args.at("author"));
    throw std::logic_error("no function handles " + name);
}

int main() {
    try {
        json call = read_line();
        json result = {{"ok", answer(call.begin().key(), call.front())}};
        std::cout << result << std::endl;
    } catch (const Failure &failure) {
        std::cout << json{{"err", failure.name}} << std::endl;
    } catch (const std::exception &error) {
        std::cerr << error.what() << std::endl;
        return 1;
    }
}
