#include <iostream>
#include <stdexcept>
#include <string>
#include <vector>

std::string read_line() {
    std::string line;
    std::getline(std::cin, line);
    return line;
}

std::string ask(const std::string &request) {
    std::cout << request << std::endl;
    return read_line();
}

void ok(const auto &answer) { std::cout << "{\"ok\":" << answer << "}" << std::endl; }

int main() {
    std::string call = read_line(), name = call.substr(2, call.find("\":") - 2), members = call.substr(name.size() + 5);
    if (name == "refuse" || name == "fail" || name == "raise") ask(R"({"delete":{"table":"notes","key":1}})");
    if (name == "add") {
        ok(ask(R"({"insert":{"table":"notes",)" + members));
    } else if (name == "find") {
        ok(ask(R"({"find":{"table":"notes","by":["author"],"limit":10,)" + members));
    } else if (name == "large") {
        ask(R"({"set":{"table":"texts","key":1,"value":")" + std::string(1 << 20, 'x') + "\"}}");
        ok(ask(R"({"get":{"table":"texts","key":1}})").size());
    } else if (name == "allocate") {
        ok(std::vector(std::stoi(members.substr(12)), std::string(1'000'000, 'x')).size());
    } else if (name == "recover") {
        try {
            // The library's compiled part throws this, and not a header.
            ok(std::stoi(name));
        } catch (const std::invalid_argument &) {
            ok("\"caught\"");
        }
    } else if (name == "leave") {
        ok("\"left\"");
        std::exit(0);
    } else if (name == "refuse") {
        std::cout << R"({"err":"no"})" << std::endl;
    } else if (name == "fail") {
        ok("null");
        std::exit(3);
    } else {
        throw std::runtime_error("raised");
    }
}
