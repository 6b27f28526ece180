#include <iostream>

#include <nlohmann/json.hpp>

int main() {
    nlohmann::json call, answer;
    std::string line;
    std::getline(std::cin, line);
    call = nlohmann::json::parse(line);
    const nlohmann::json &args = call.front();
    if (args.contains("value")) answer = args.at("value");
    if (args.contains("number")) answer = uint32_t(args.at("number").get<double>() / 2);
    std::cout << nlohmann::json{{"ok", answer}} << std::endl;
}
